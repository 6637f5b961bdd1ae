package serving

import (
	"strings"
	"testing"

	"github.com/gpupool/gpupool/internal/models/modelfile/modelfiletest"
	"github.com/gpupool/gpupool/internal/site/unittest"
)

func TestFlagsForFormerClientsAreAnnounced(t *testing.T) {
	spec := vllmModel(t, "chat", modelfiletest.Qwen7B())
	spec.Aliases = []string{"known"}
	spec.Command = append(spec.Command, "--served-model-name", "chat", "known", "other")
	s := servingWith(t, commandModel("other"), spec)
	unittest.Equal(t, "if every name is served", s.Fit("chat").Warnings, nil)

	spec.Command = append(spec.Command, "old name", "--api_key=hush")
	must(t, s.Put(t.Context(), spec, nil))
	said := strings.Join(s.Fit("chat").Warnings, "\n")
	unittest.Contains(t, "the key", said, "gpupool models set chat --unset api-key")
	unittest.Contains(t, "the name", said, "gpupool models set chat --alias known --alias 'old name'")
	unittest.Equal(t, "shows the key", strings.Contains(said, "hush"), false)
}
