package llamaswap

import (
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"

	"github.com/google/go-cmp/cmp"
	"github.com/google/go-cmp/cmp/cmpopts"

	"github.com/gpupool/gpupool/client/apitype"
)

func options(dir string) Options {
	env := map[string]string{"LLAMA_HOME": "/opt/llama", "TEMP": "0.5", "NAME": "from env", "SECRET": "hunter2"}
	return Options{
		Dir: dir, MaxGPUs: 4, LookupEnv: func(name string) (string, bool) { v, ok := env[name]; return v, ok },
		TenantsOf: func(string) []string { return []string{"lab"} },
	}
}

func notesOf(c *Config) string {
	var lines []string
	for _, n := range c.Notes {
		lines = append(lines, fmt.Sprintf("%s %v: %s", n.Setting, n.Models, n.Message))
	}
	return strings.Join(lines, "\n")
}

func TestSamples(t *testing.T) {
	dir := t.TempDir()
	server := filepath.Join(dir, "llama-server")
	weights := filepath.Join(dir, "models", "small.gguf")
	for _, path := range []string{server, weights} {
		if err := os.MkdirAll(path, 0o700); err != nil {
			t.Fatal(err)
		}
	}
	type params = map[string]any
	for file, want := range map[string]struct {
		specs []apitype.ModelSpec
		noted string
	}{
		"fixed-ports.yaml": {[]apitype.ModelSpec{
			{Name: "chat", Command: []string{server, "--port", "${PORT}", "-c", "8192", "-m", weights, "-np", "1"}, Dir: dir,
				Aliases: []string{"gpt-4o-mini"}, Env: []string{"CUDA_VISIBLE_DEVICES=1"}, TTL: "300s", StartTimeout: "600s", WaitTimeout: "600s"},
			{Name: "Small Coder", Command: []string{server, "--model", filepath.Join(dir, "models", "small.gguf"), "--port", "${PORT}", "-c", "512"}, Dir: dir,
				Unlisted: true, StripParams: []string{"temperature", "top_p"}, StartTimeout: "600s", WaitTimeout: "600s"},
		}, "logRequests profiles proxy checkEndpoint"},
		"macros.yaml": {[]apitype.ModelSpec{
			{Name: "assistant", Aliases: []string{"assistant:brief", "assistant:long"}, TTL: "900s", UpstreamName: "assistant v2", Parallel: 2,
				Command:     []string{"/opt/llama/llama-server", "--port", "${PORT}", "--ctx-size", "1024", "--model", "/opt/llama/models/small.gguf", "--alias", "assistant v2"},
				StripParams: []string{"top_k"}, SetParams: params{"ignore_eos": true, "max_tokens": 4.0, "stop": []any{"1000000"}},
				Presets: map[string]params{"assistant:brief": {"max_tokens": 2.0}, "assistant:long": {"max_tokens": 7.0, "chat_template_kwargs": params{"enable_thinking": false}}}},
			{Name: "embed", Pinned: true, Command: []string{"/opt/llama/llama-server", "--port", "${PORT}", "--ctx-size", "512", "-m", "/opt/llama/models/small.gguf", "--embeddings"}},
		}, "startPort name hooks.on_startup.preload"},
		"anchors.yaml": {[]apitype.ModelSpec{
			{Name: "org/writer:q4", Command: []string{"sh", "-c", `exec ./llama-server -m "models/small.gguf" -c 512 --port ${PORT}`}, Dir: dir,
				Env: []string{"OMP_NUM_THREADS=1"}, TTL: "120s", ContextLength: 512},
			{Name: "editor", Command: []string{"env", "CUDA_VISIBLE_DEVICES=0", server, "-m", weights, "-c", "512", "--port", "${PORT}"}, Dir: dir,
				StopCommand: []string{"kill", "-INT", "${PID}"}, Env: []string{"OMP_NUM_THREADS=1"}, TTL: "30s", ContextLength: 512},
			{Name: "auto", Targets: []string{"editor", "org/writer:q4"}},
		}, "x-defaults apiKeys capabilities.tools selectors.auto selectors.auto routing.router"},
	} {
		b, err := os.ReadFile(filepath.Join("testdata", file))
		if err != nil {
			t.Fatal(err)
		}
		c, err := Parse(file, b, options(dir))
		if err != nil {
			t.Fatal(err)
		}
		var specs []apitype.ModelSpec
		for _, m := range c.Models {
			specs = append(specs, m.Spec)
			if m.Err != nil || m.Preload != (m.Spec.Name == "assistant") {
				t.Errorf("%s: preload %t, error %v", m.Spec.Name, m.Preload, m.Err)
			}
		}
		if diff := cmp.Diff(want.specs, specs, cmpopts.EquateEmpty()); diff != "" {
			t.Errorf("%s (-want +got):\n%s", file, diff)
		}
		var noted []string
		for _, n := range c.Notes {
			noted = append(noted, n.Setting)
		}
		if strings.Join(noted, " ") != want.noted {
			t.Errorf("%s: want notes about %s, got\n%s", file, want.noted, notesOf(c))
		}
	}
}

// parseModel converts a file with one model, whose settings are given as one line.
func parseModel(t *testing.T, settings string) (*Model, string) {
	t.Helper()
	c, err := Parse("f.yaml", []byte("models:\n  m: {"+settings+"}\n"), options("/nowhere"))
	if err != nil {
		t.Fatal(err)
	}
	return c.Models[0], notesOf(c)
}

func TestCommands(t *testing.T) {
	const fixed = `proxy: "http://127.0.0.1:8080", `
	for _, c := range []struct{ settings, command, gpus, note string }{
		{`cmd: 'x --port ${PORT} --path "" a\ b $HOME ''{"k": 1}'''`, `x|--port|${PORT}|--path||a b|$HOME|{"k": 1}`, "", ""},
		{fixed + `cmd: "docker run --rm -p 8080:8080 --gpus all img --port 8080"`, "docker|run|--rm|-p|${PORT}:8080|--gpus|all|img|--port|8080", "", "replaced the fixed port"},
		{fixed + `cmd: "vllm serve m --port=8080"`, "vllm|serve|m|--port=${PORT}", "", "replaced the fixed port"},
		{fixed + `cmd: "podman run --publish=127.0.0.1:8080:80 img"`, "podman|run|--publish=127.0.0.1:${PORT}:80|img", "", "replaced the fixed port"},
		{fixed + `cmd: "docker run --network host img --port 8080"`, "docker|run|--network|host|img|--port|${PORT}", "", ""},
		{fixed + `cmd: "x --bind 0.0.0.0:8080 --admin-port 80800"`, "x|--bind|0.0.0.0:${PORT}|--admin-port|80800", "", ""},
		{fixed + `cmd: "sh -c 'x --listen-port 8080; true'"`, "sh|-c|x --listen-port ${PORT}; true", "", ""},
		{fixed + `cmd: "run.sh 8080 -c 8080"`, "run.sh|${PORT}|-c|8080", "", ""},
		{fixed + `cmd: "x", env: [HTTP_PORT=8080]`, "env|HTTP_PORT=${PORT}|x", "", ""},
		{fixed + `cmd: "llama-server -m /m.gguf"`, "llama-server|-m|/m.gguf|--port|${PORT}", "", "added --port"},
		{fixed + `cmd: "x ${PORT}"`, "x|${PORT}", "", "ignored its port 8080"},
		{`proxy: "http://host.docker.internal:${PORT}/v1", cmd: "x ${PORT}"`, "x|${PORT}", "", "ignored the path /v1"},
		{`cmd: "x ${PORT}", env: ["CUDA_VISIBLE_DEVICES=0,2"]`, "x|${PORT}", "2", "dropped CUDA_VISIBLE_DEVICES"},
		{`cmd: "x ${PORT} -ts 1,1,2"`, "x|${PORT}|-ts|1,1,2", "3", ""},
		{`cmd: "x ${PORT}", env: ["CUDA_VISIBLE_DEVICES=0,1,2,3,4"]`, "x|${PORT}", "", "no host has more than 4"},
		{`cmd: "x ${PORT} ${m_${size}}", macros: {m_big: "${env.NAME}", size: big}`, "x|${PORT}|from|env", "", ""},
		{`cmd: "x ${PORT}", env: ["HF_TOKEN=${env.SECRET}"]`, "x|${PORT}", "", "HF_TOKEN is stored"},
		{`cmd: "x\u00a0-v ${PORT}"`, "x\u00a0-v|${PORT}", "", "no-break space"},
		{`cmd: "x ${PORT}", check_endpoint: /`, "x|${PORT}", "", "did you mean checkEndpoint?"},
	} {
		m, notes := parseModel(t, c.settings)
		if got := strings.Join(m.Spec.Command, "|"); m.Err != nil || got != c.command || m.Spec.GPUs != c.gpus || !strings.Contains(notes, c.note) || strings.Contains(notes, "hunter2") {
			t.Errorf("%s:\ngot %s on %q GPUs, error %v, notes:\n%s", c.settings, got, m.Spec.GPUs, m.Err, notes)
		}
	}
}

func TestRemarkAmongArgumentsIsNoted(t *testing.T) {
	for command, want := range map[string]bool{
		`x ${PORT} -ngl 99 # all layers`:       true,
		`x ${PORT} #don't\n -c 8 # isn't used`: true,
		`x ${PORT} ${remark}`:                  true,
		`# above\nx ${PORT}\n  # between\n -v`: false,
		`x ${PORT} --prompt 'a # b' c#d \\#e`:  false,
		`sh -c \"x ${PORT} # for the shell\"`:  false,
	} {
		m, notes := parseModel(t, `macros: {remark: "-v # loud"}, cmd: "`+command+`"`)
		if got := strings.Contains(notes, "begins no comment"); m.Err != nil || got != want {
			t.Errorf("%s: error %v, notes:\n%s", command, m.Err, notes)
		}
	}
}

func TestMacrosKeepTheirType(t *testing.T) {
	m, _ := parseModel(t, `cmd: "x ${PORT}", macros: {n: 2, s: "2", via: "${n}"}, ttl: "${via}",
    filters: {setParams: {a: "${via}", b: "${s}", c: "${n}0", d: "${env.TEMP}", e: null, model: other}, setParamsByID: {plain: null}}`)
	want := map[string]any{"a": 2.0, "b": "2", "c": "20", "d": 0.5, "e": nil}
	if diff := cmp.Diff(want, m.Spec.SetParams); diff != "" || m.Spec.TTL != "2s" || fmt.Sprint(m.Spec.Aliases) != "[plain]" {
		t.Errorf("%+v, error %v\n%s", m.Spec, m.Err, diff)
	}
}

func TestBadModel(t *testing.T) {
	doubling := "m0: " + strings.Repeat("x", 1000)
	for i := range 15 {
		doubling += fmt.Sprintf(`, m%d: "${m%d}${m%d}"`, i+1, i, i)
	}
	for settings, want := range map[string]string{
		`ttl: 1`:                           "expected a cmd",
		`cmd: "# only a comment"`:          "expected a cmd",
		`cmd: [x, y]`:                      "cmd: expected one value",
		`cmd: "x ${typo}"`:                 "unknown macro ${typo}",
		`cmd: "x ${env.UNSET}"`:            "UNSET is not set",
		`cmd: "${a}", macros: {a: "${a}"}`: "in a cycle",
		`cmd: x, macros: {PORT: 1}`:        "reserved",
		`cmd: x, macros: {a: [1]}`:         "expected a string",
		`cmd: "x ${PORT}", ttl: 5m`:        "ttl: expected a whole number",
		`cmd: "x ${PORT}", ttl: -2`:        "0 or more",
		`cmd: "x ${PORT}", filters: top_k`: "filters: expected keys",
		`cmd: 'C:\llama\server.exe'`:       "Windows",

		`cmd: "sleep 1000", proxy: "http://192.0.2.1:80"`: "does not set the engine's port",
		`cmd: "x ${PORT}", proxy: "https://localhost"`:    "plain HTTP",
		`cmd: "${m15}", macros: {` + doubling + `}`:       "over the limit",
	} {
		if m, _ := parseModel(t, settings); m.Err == nil || !strings.Contains(m.Err.Error(), want) || !strings.HasPrefix(m.Err.Error(), "f.yaml: [2:") {
			t.Errorf("%.60s: got error %v, want %q with its line", settings, m.Err, want)
		}
	}
}

func TestNamesAndGroups(t *testing.T) {
	c, err := Parse("f.yaml", []byte(`
models:
  a: {cmd: "x ${PORT}", aliases: [b, shared, shared, a]}
  b: {cmd: "x ${PORT}", filters: {setParamsByID: {shared: {k: 1}, "b:hot": {k: 2}}}}
  broken: {cmd: "${typo}"}
groups:
  swapping: {persistent: true, members: [a, b, gone]}
selectors:
  hot: {strategy: pin, targets: ["b:hot"]}
`), options("/nowhere"))
	if err != nil {
		t.Fatal(err)
	}
	a, b := c.Models[0].Spec, c.Models[1].Spec
	if got := fmt.Sprint(a.Aliases, b.Aliases, b.Presets, a.Pinned, b.Pinned); got != "[shared] [b:hot hot] map[b:hot:map[k:2] hot:map[k:2]] false false" {
		t.Errorf("got %s", got)
	}
	for _, want := range []string{`aliases [a]: dropped "b"`, `aliases [b]: dropped "shared"`, `ignored "gone"`} {
		if !strings.Contains(notesOf(c), want) {
			t.Errorf("no %q in\n%s", want, notesOf(c))
		}
	}
}

func TestGroupsStayExclusive(t *testing.T) {
	c, err := Parse("f.yaml", []byte(`
models: {a: &m {cmd: llama-server -m m}, b: *m, side: *m, kept: *m, x: *m, y: *m, image: {cmd: "sd ${PORT}"}}
groups:
  big: {members: [a, b]}
  side: {exclusive: false, members: [side]}
  kept: {persistent: true, exclusive: false, members: [kept]}
`), options("/nowhere"))
	if err != nil {
		t.Fatal(err)
	}
	for i, want := range []string{"b side x y image", "a side x y image", "", "", "a b side image", "a b side image", "a b side x y"} {
		if m := c.Models[i].Spec; strings.Join(m.Unloads, " ") != want {
			t.Errorf("%s unloads %v, want %s", m.Name, m.Unloads, want)
		}
	}
	i := slices.IndexFunc(c.Notes, func(n Note) bool { return strings.Contains(n.Message, "--unset unloads") })
	if i < 0 || strings.Join(c.Notes[i].Models, " ") != "a b x y image" {
		t.Errorf("want one note for the models that unload others, got\n%s", notesOf(c))
	}
}

func TestLongCommandIsRefused(t *testing.T) {
	if m, _ := parseModel(t, `cmd: "x ${PORT}`+strings.Repeat(" y", 40<<10)+`"`); m.Err == nil || !strings.Contains(m.Err.Error(), "at most 64 KiB") {
		t.Errorf("got %v", m.Err)
	}
}

func TestBadFile(t *testing.T) {
	for text, want := range map[string]string{
		"":                             "expected a llama-swap configuration",
		"models: [{name: a}]":          "expected a llama-swap configuration",
		"models: {a: {}}\nmacros: 1":   "macros: expected",
		"models: {a: {}}\ngroups: [a]": "groups: expected",
		"models: {a: {}, a: {}}":       "already defined",
	} {
		if _, err := Parse("f.yaml", []byte(text), options("/nowhere")); err == nil || !strings.Contains(err.Error(), want) {
			t.Errorf("%q: got error %v, want %q", text, err, want)
		}
	}
}

// FuzzParse checks that no file panics, and that every model without an error is a valid definition.
func FuzzParse(f *testing.F) {
	samples, _ := filepath.Glob("testdata/*.yaml")
	for _, path := range samples {
		b, err := os.ReadFile(path)
		if err != nil {
			f.Fatal(err)
		}
		f.Add(b)
	}
	f.Add([]byte(`models: {a: {cmd: "env CUDA_VISIBLE_DEVICES=0 ${PORT}"}, b: null, c: 1}`))
	f.Add([]byte(`{models: {a: {cmd: "x ${PORT}"}}, selectors: {"\n": {targets: [a]}}}`))
	f.Fuzz(func(t *testing.T, b []byte) {
		c, err := Parse("f.yaml", b, options("/nowhere"))
		if err != nil {
			return
		}
		for _, m := range c.Models {
			if err := m.Spec.CheckForm(); m.Err == nil && err != nil {
				t.Error(err)
			}
		}
	})
}

func TestHealthPath(t *testing.T) {
	for endpoint, want := range map[string]string{"/health": "", "none": "none", "ready": "/ready", "'http://localhost:${PORT}/v1/models'": "/v1/models"} {
		if m, _ := parseModel(t, `cmd: "x ${PORT}", checkEndpoint: `+endpoint); m.Err != nil || m.Spec.Health != want {
			t.Errorf("%s: got %q, error %v, want %q", endpoint, m.Spec.Health, m.Err, want)
		}
	}
}

func TestSelectorsStayAliasesWhereTheyMust(t *testing.T) {
	c, err := Parse("f.yaml", []byte(`
models:
  a: {cmd: "x ${PORT}", aliases: [first]}
  b: {cmd: "x ${PORT}"}
  v: {cmd: "llama-server --embeddings --port ${PORT}"}
selectors:
  spills: {strategy: spillover, targets: [first, b], settings: {spillover: 4}, unlisted: true}
  pinned: {strategy: pin, targets: [b, a]}
  vectors: {strategy: warm, targets: [v]}
  nested: {strategy: warm, targets: [spills]}
`), options("/nowhere"))
	if err != nil {
		t.Fatal(err)
	}
	var got []string
	for _, m := range c.Models {
		got = append(got, fmt.Sprint(m.Spec.Name, m.Spec.Aliases, m.Spec.Targets, m.Spec.Unlisted))
	}
	want := []string{"a[first] [] false", "b[pinned] [] false", "v[vectors] [] false", "spills[] [first b] true"}
	if !slices.Equal(got, want) || !strings.Contains(notesOf(c), "not at a count of requests") || !strings.Contains(notesOf(c), "selectors.nested []: ignored") {
		t.Errorf("got %q with the notes\n%s", got, notesOf(c))
	}
}

func TestCapacityRouterAndFit(t *testing.T) {
	c, err := Parse("f.yaml", []byte(`
models:
  big: {cmd: "x ${PORT}", capacities: {gpu0: 20000}, evict_cost: 10}
  small: {cmd: "x ${PORT}", capacities: {gpu0: 4000}}
selectors:
  any: {strategy: fit, targets: [big, small], settings: {no_evict: true}}
routing:
  router:
    use: capacity
    settings:
      capacity: {pools: {gpu0: 24000}}
      groups: {leftover: {members: [big, small], swap: true}}
`), options("/nowhere"))
	if err != nil {
		t.Fatal(err)
	}
	var got []string
	for _, m := range c.Models {
		got = append(got, fmt.Sprint(m.Spec.Name, m.Spec.Aliases, m.Spec.Targets, m.Spec.Unloads))
	}
	want, notes := []string{"big[] [] []", "small[] [] []", "any[] [big small] []"}, notesOf(c)
	if !slices.Equal(got, want) || !strings.Contains(notes, "no_evict") || strings.Contains(notes, "unknown") || strings.Contains(notes, "as in llama-swap") {
		t.Errorf("got %q with the notes\n%s", got, notes)
	}
}
