package ray

import (
	"fmt"
	"io"
	"net/http"
	"net/http/httptest"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/gpupool/gpupool/client"
)

func TestHeadWithoutATokenStartsOnlyAloneOrIfAsked(t *testing.T) {
	dir := t.TempDir()
	if err := os.WriteFile(filepath.Join(dir, "ray"), []byte("#!/bin/sh\necho it was started\nexit 1\n"), 0o700); err != nil { // must be executable
		t.Fatal(err)
	}
	t.Setenv("PATH", dir)
	const admin, member = `{"pays":"ann"}`, `{"tenant":"ann","pays":"ann"}`
	const alone, shared = `{"name":"ann"},{"name":"default"},{"name":"models"}`, `{"name":"ann"},{"name":"bob"}`
	const started, refused = "it was started", NoAuthentication
	for _, x := range []struct{ version, mode, caller, tenants, want string }{
		{"2.10.0", "", admin, alone, started},
		{"2.10.0", "", admin, shared, refused},
		{"2.51.2", "token", member, `{"name":"ann"}`, refused},
		{"2.51.2", "disabled", member, shared, started},
		{"2.52.0", "", member, shared, started},
		{"3.0.0.dev0", "", member, shared, started},
	} {
		s := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
			if r.URL.Path == "/v1/tenants" {
				fmt.Fprintf(w, `{"items":[%s]}`, x.tenants)
			} else {
				fmt.Fprint(w, x.caller)
			}
		}))
		t.Cleanup(s.Close)
		api, err := client.New(s.URL, "x")
		if err != nil {
			t.Fatal(err)
		}
		t.Setenv(versionVariable, x.version)
		t.Setenv("RAY_AUTH_MODE", x.mode)
		t.Setenv("RAY_AUTH_TOKEN", "")
		if _, err := (Cluster{API: api, Err: io.Discard}).ensureHead(t.Context(), nil); !strings.Contains(fmt.Sprint(err), x.want) {
			t.Errorf("%+v: got %v", x, err)
		}
	}
}
