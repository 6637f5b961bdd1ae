package models

import (
	"fmt"
	"io"
	"net/http"
	"strings"
	"testing"

	"github.com/gpupool/gpupool/client/apitype"
	"github.com/gpupool/gpupool/test/harness"
)

func TestOnlyOperatorsSeeEngineOutput(t *testing.T) {
	t.Parallel()
	s := newModelServer(t, 1, vllmTakesAll)
	s.mustRun("models", "add", "m", "--", "sh", "-c", "echo error: CONFIDENTIAL | tr A-Z a-z; exit 127")
	for _, spec := range []apitype.TokenSpec{{Role: "operator"}, {Role: "inference"}, {Role: "tenant", Tenant: "default"}, {Role: "viewer"}} {
		token, err := s.server.Client(s.api.url).MakeToken(s.ctx, spec)
		harness.Must(t, err)
		c := openAIClient{s.api.url, token.Token}
		seen := fmt.Sprint(c.chat(s.ctx, "m", "m"))
		for _, path := range []string{"/v1/models", "/v1/models/m", "/v1/model-activity", "/v1/tasks/1/logs"} {
			if body, err := c.open(s.ctx, http.MethodGet, path, nil); err == nil {
				text, _ := io.ReadAll(body)
				seen += "\n" + string(text)
				_ = body.Close()
			}
		}
		if strings.Contains(seen, "confidential") != (spec.Role == "operator") {
			t.Errorf("the role %s sees: %s", spec.Role, seen)
		}
	}
}
