package endpoint

import (
	"testing"

	"github.com/gpupool/gpupool/client/apitype"
	"github.com/gpupool/gpupool/internal/models/resolve"
)

// llama.cpp also chats with weights that it was told to embed with, so the first route that answers tells the kind.
func TestEmbedderIsFirstAskedToEmbed(t *testing.T) {
	m := resolve.Model{ListedKind: apitype.KindEmbedding}
	if q := firstProbe(&m, ""); q.Route != "/v1/embeddings" || q.Required {
		t.Errorf("its first probe is %+v", q)
	}
}
