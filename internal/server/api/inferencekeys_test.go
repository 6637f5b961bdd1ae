package api_test

import (
	"strings"
	"testing"

	"github.com/gpupool/gpupool/client/apitype"
	"github.com/gpupool/gpupool/internal/server/api"
	"github.com/gpupool/gpupool/internal/site/unittest"
)

func TestImportedKey(t *testing.T) {
	w, ctx := start(t, options{}), t.Context()
	_, err := w.admin.PutTenant(ctx, api.DefaultTenant, apitype.TenantSpec{})
	ok(t, err)
	_, err = w.admin.PutModel(ctx, apitype.ModelSpec{Name: "chat", Command: []string{"sh"}})
	ok(t, err)
	const secret = "sk-0123456789.abc.def"
	key, err := w.admin.MakeToken(ctx, apitype.TokenSpec{Role: "inference", Key: secret, Limits: &apitype.TokenLimits{RequestsPerMinute: 5}})
	ok(t, err)
	w.expect(secret, "GET /v1/models/chat", 200, "chat")
	w.expect(secret, "GET /v1/tasks", 403, "can only call models")

	for _, c := range [][3]string{
		{"inference", "sk-1234", "too short"}, {"inference", secret, "already in use"}, {"inference", w.adminToken, "already in use"},
		{"inference", w.aliceToken, "already in use"}, {"inference", secret + "\n" + secret, "each key by itself"},
		{"inference", "gpk_mine_" + secret, "prefix"}, {"admin", secret + "2", "only an inference key"},
	} {
		_, err := w.admin.MakeToken(ctx, apitype.TokenSpec{Role: c[0], Key: c[1]})
		if err == nil || !strings.Contains(err.Error(), c[2]) || strings.Contains(err.Error(), c[1]) {
			t.Errorf("%q: got %v", c, err)
		}
	}

	info, err := w.admin.UpdateToken(ctx, key.ID, apitype.TokenUpdate{Models: &[]string{"other"}})
	ok(t, err)
	unittest.Equal(t, "the limit that was not named", info.Limits.RequestsPerMinute, 5)
	w.expect(secret, "GET /v1/models/chat", 404, "not found")
	_, err = w.admin.UpdateToken(ctx, key.ID, apitype.TokenUpdate{Models: &[]string{}})
	ok(t, err)
	w.expect(secret, "GET /v1/models/chat", 200, "chat")
	ok(t, w.admin.RevokeToken(ctx, key.ID))
	w.expect(secret, "GET /v1/models/chat", 401, "not known")
}

func TestUnsupportedAPIsSaySo(t *testing.T) {
	w := start(t, options{})
	w.expect(w.adminToken, "GET /api/tags", 404, "Ollama")
	w.expect(w.adminToken, "GET /v1/realtime", 404, "WebSockets")
	unittest.Contains(t, "an upgrade", w.call(w.adminToken, "GET", "/props?model=m", "", "Upgrade", "websocket").body, "WebSockets are not supported")
}
