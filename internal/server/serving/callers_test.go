package serving

import (
	"cmp"
	"encoding/json"
	"slices"
	"strings"
	"testing"

	"github.com/gpupool/gpupool/client/apitype"
	"github.com/gpupool/gpupool/internal/models/cachescope"
	"github.com/gpupool/gpupool/internal/models/catalog"
	"github.com/gpupool/gpupool/internal/models/openai"
	"github.com/gpupool/gpupool/internal/models/resolve"
	"github.com/gpupool/gpupool/internal/site/unittest"
)

// calling returns a caller with the Call of a chat, or of a completion.
func calling(c openai.Caller, isChat bool) openai.Caller {
	c.Call = cachescope.Call{Scope: c.CacheScope(), Tenant: c.TenantScope(), Unmarked: !isChat}
	return c
}

func TestLaunchFollowsTheTenants(t *testing.T) {
	callers := map[string]openai.Caller{
		"ann": {Tenant: "ann", Key: "1"}, "ann2": {Tenant: "ann", Key: "2"}, "newAnn": {Tenant: "ann", TenantCreated: 1}, "bob": {Tenant: "bob"},
		"key1": {Tenant: "default", Key: "1"}, "key2": {Tenant: "default", Key: "2"}, "admin": {Tenant: "default", Key: "admin", AllModels: true},
	}
	const firstKey, several = `{"first":"\"default\" 0 \"1\""}`, `{"first":"\"default\" 0 \"1\"","several":true}`
	for what, c := range map[string]struct {
		flags, env     string
		script         string // replaces the command
		docker         string // the options of a container in which it runs
		params         map[string]any
		stored, before string // the record and the callers of data format 14
		steps          string // NAME chats, NAME! completes, and for=NAME narrows the model
		want           string // the end of its launch
	}{
		"one tenant":                     {steps: "ann ann2!"},
		"two keys of default":            {steps: "key1! key2!"},
		"two tenants":                    {steps: "ann bob", want: "-marked"},
		"one of them completes":          {steps: "ann bob! ann", want: "-marked"},
		"both complete":                  {steps: "ann! bob!", want: "-separate"},
		"the second reads a disk":        {script: "llama-server --cache-disk /d", steps: "ann bob!", want: "-separate"},
		"a reused name":                  {steps: "ann newAnn", want: "-marked"},
		"an admin alone":                 {before: "admin", steps: "admin admin!"},
		"a tenant after an admin":        {steps: "admin ann", want: "-1"},
		"narrowed":                       {steps: "ann! bob! for=bob bob", want: "-1"},
		"narrowed to its one tenant":     {steps: "ann for=ann ann"},
		"narrowed to another":            {steps: "ann for=bob bob", want: "-1"},
		"narrowed, with a disk":          {script: "llama-server --cache-disk /d", steps: "ann for=bob bob", want: "-marked"},
		"a disk in a named volume":       {docker: "-v kv:/d", flags: "-cdisk /d", steps: "ann bob!", want: "-separate"},
		"narrowed, with a named volume":  {docker: "-v kv:/d -e LLAMA_ARG_CACHE_DISK=/d", steps: "ann for=bob bob", want: "-marked"},
		"a disk of the container's host": {docker: "-v /kv:/d", flags: "-cdisk /d", steps: "ann bob!", want: "-marked"},
		"the same after an upgrade":      {before: "ann", steps: "ann"},
		"another after an upgrade":       {before: "ann", steps: "bob", want: "-marked"},
		"a colleague after an upgrade":   {stored: firstKey, before: "key1", steps: "key2"},
		"a tenant after a stored key":    {stored: firstKey, before: "key1", steps: "bob", want: "-marked"},
		"an upgraded team, without call": {stored: several, before: "key1 key2", want: "-separate"},
		"an upgraded team":               {stored: several, before: "key1 key2 admin", steps: "key2", want: "-1"},
		"upgraded tenants":               {stored: several, before: "key1 bob", steps: "key1", want: "-marked"},
		"its own flag":                   {flags: "--cache-ram 100", steps: "ann bob"},
		"its own variable":               {env: "LLAMA_ARG_CACHE_RAM=-1", steps: "ann bob"},
		"its own salt":                   {params: map[string]any{"cache_salt": "all"}, steps: "ann bob"},
		"no RAM cache anyway":            {flags: "-cram 0", steps: "ann bob", want: "-marked"},
	} {
		o := host(t)
		s := New(o)
		spec := apitype.ModelSpec{Name: "m", GPUs: "1", Command: strings.Fields("llama-server " + c.flags), Env: strings.Fields(c.env), SetParams: c.params}
		if c.script != "" {
			spec.Engine, spec.Command = "llama.cpp", []string{"sh", "-c", c.script}
		}
		if c.docker != "" {
			spec.Command = strings.Fields("docker run " + c.docker + " ghcr.io/ggml-org/llama.cpp:server -m m.gguf " + c.flags)
		}
		def := newStored(spec, nil, nil)
		must(t, json.Unmarshal([]byte(cmp.Or(c.stored, "{}")), &def.Scopes))
		must(t, s.store.save(t.Context(), def))
		served := func(s *Serving) *resolve.Model { return s.resolver.propose(nil, s.store.all()).models["m"] }
		id := cachescope.ParseLaunch(served(s).Launching.Launch).ID
		for name := range strings.FieldsSeq(c.before) {
			s.recordRequest(callers[name], openai.Usage{Model: "m", Tenant: callers[name].Tenant, PromptTokens: 9})
		}
		for step := range strings.FieldsSeq(c.steps) {
			if tenant, narrows := strings.CutPrefix(step, "for="); narrows {
				s.store.amend("m", func(def *catalog.Model) bool { def.Tenants = []string{tenant}; return true })
				continue
			}
			name, completes := strings.CutSuffix(step, "!")
			must(t, s.addScope(t.Context(), "m", calling(callers[name], !completes)))
			must(t, s.addTemplate(t.Context(), "m", id, "{{ messages }}"))
			s = New(o) // The server restarts.
		}
		m := served(s)
		unittest.Equal(t, what+": its launch", m.Launching.Launch, id+c.want)
		unittest.Equal(t, what+": its RAM cache is off", slices.Contains(m.Launching.Env, "LLAMA_ARG_CACHE_RAM=0"), c.want == "-separate")
	}
}

func TestSecondScopeTurnsTheCacheOfSGLangsEmbedderOff(t *testing.T) {
	const flag = "--disable-radix-cache"
	for what, c := range map[string]struct {
		flags, tenants string
		restarts       bool
	}{
		"one tenant":        {"--is-embedding", "ann ann", false},
		"two tenants":       {"--is-embedding", "ann bob", true},
		"a model for chat":  {"", "ann bob", false},
		"no cache anyway":   {"--is-embedding " + flag, "ann bob", false},
		"a cache by choice": {"--is-embedding --enable-hierarchical-cache", "ann bob", false},
	} {
		s := New(host(t))
		spec := apitype.ModelSpec{Name: "m", GPUs: "1", Command: strings.Fields("sglang serve --model-path /m " + c.flags)}
		must(t, s.store.save(t.Context(), newStored(spec, nil, nil)))
		served := func() *resolve.Model { return s.resolver.propose(nil, s.store.all()).models["m"] }
		launch := served().Launching.Launch
		for tenant := range strings.FieldsSeq(c.tenants) {
			must(t, s.addScope(t.Context(), "m", calling(openai.Caller{Tenant: tenant}, false /* isChat */)))
		}
		unittest.Equal(t, what+": it restarts", served().Launching.Launch != launch, c.restarts)
		if c.restarts {
			spec.Command = append(spec.Command, flag)
		}
		unittest.Equal(t, what+": its command", served().Launching.Command, spec.Command)
	}
}

// A server may start while the files of a running encoder are not mounted. A second scope would then wait for an engine
// that cannot start.
func TestUnreadableFilesBeginNoSeparation(t *testing.T) {
	for what, c := range map[string]struct {
		source, tenants string
		want            bool
	}{
		"missing":                    {"-m /missing/m.gguf", "", false},
		"missing, and known to pool": {"-m /missing/m.gguf", "ann", true},
		"missing, and separated":     {"-m /missing/m.gguf", "ann bob", true},
		"left to the engine":         {"-hf example/not-downloaded", "", true},
	} {
		s := New(host(t))
		spec := apitype.ModelSpec{Name: "m", GPUs: "1", Command: strings.Fields("llama-server --embeddings " + c.source)}
		must(t, s.store.save(t.Context(), newStored(spec, nil, nil)))
		for tenant := range strings.FieldsSeq(c.tenants) {
			must(t, s.addScope(t.Context(), "m", calling(openai.Caller{Tenant: tenant}, false /* isChat */)))
		}
		awaitRead(t.Context(), s.described("m").Files)
		unittest.Equal(t, what+": its scopes are kept apart", s.described("m").CachesPooling, c.want)
	}
}
