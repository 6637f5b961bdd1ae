package llamaswap

import (
	"fmt"
	"strings"
	"testing"

	"github.com/gpupool/gpupool/internal/site/unittest"
)

// The names are those that llama-swap's ResolvePeerModel routes.
func TestPeers(t *testing.T) {
	const file = `
models:
  big: {cmd: "llama-server --port ${PORT}"}
selectors:
  auto: {strategy: warm, targets: [big, org/frontier]}
peers:
  router:
    proxy: https://router.example/api/
    apiKey: ${env.SECRET}
    models: [org/frontier, big, both, auto, org/frontier, "add ^free/"]
    filters: {stripParams: top_k, setParamsByID: {org/frontier: {seed: 1}, stranger: {seed: 2}}}
    enablePassthroughAuth: true
  site 2: {proxy: "http://10.0.0.2:8080", models: [both]}
  broken: {proxy: "https://host.example", apiKey: "${env.UNSET}", models: [x]}
`
	describe := func(o Options) (string, *Config) {
		c, err := Parse("f.yaml", []byte(file), o)
		if err != nil {
			t.Fatal(err)
		}
		var lines []string
		for _, m := range c.Models {
			s := m.Spec
			lines = append(lines, fmt.Sprint(append([]string{s.Name}, s.Aliases...), s.URL, s.Secrets, m.Key, s.StripParams, s.Presets, s.Targets, s.Unloads, m.Err != nil))
		}
		return strings.Join(lines, "\n"), c
	}
	o := options(t.TempDir())
	got, c := describe(o)
	router := "https://router.example/api/v1[" + secretOf("router", "https://router.example/api/v1") + "]hunter2[top_k] "
	unittest.Equal(t, "models", got, `[big][][] map[] [] [] false
[router/org/frontier org/frontier]`+router+`map[org/frontier:map[seed:1]] [] [] false
[router/big]`+router+`map[] [] [] false
[router/both]`+router+`map[] [] [] false
[router/auto]`+router+`map[] [] [] false
[site 2/both]http://10.0.0.2:8080/v1[][] map[] [] [] false
[broken][][] map[] [] [] true
[auto][][] map[] [big org/frontier] [] false`)
	unittest.Contains(t, "notes", notesOf(c), "peers.router.enablePassthroughAuth []: not supported")
	unittest.Contains(t, "notes", notesOf(c), "peers.router.models []: only models that are listed by name")

	o.TenantsOf = func(string) []string { return nil }
	got, c = describe(o)
	unittest.Equal(t, "without tenants", got, "[big][][] map[] [] [] false\n[auto][][] map[] [big] [] false")
	unittest.Contains(t, "notes", notesOf(c), "peers []: not imported: give --for")
}
