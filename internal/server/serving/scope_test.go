package serving

import (
	"slices"
	"strings"
	"testing"

	"github.com/gpupool/gpupool/client/apitype"
	"github.com/gpupool/gpupool/internal/models/openai"
	"github.com/gpupool/gpupool/internal/site/unittest"
)

func TestSecondScopeTurnsTheRAMCacheOff(t *testing.T) {
	ann, bob := openai.Caller{Tenant: "ann", Key: "1"}, openai.Caller{Tenant: "bob"}
	for what, c := range map[string]struct {
		flags, env    string
		params        map[string]any
		before, calls []openai.Caller // before an upgrade, and since
		restarts      bool
	}{
		"one tenant":                {calls: []openai.Caller{ann, {Tenant: "ann", Key: "2"}}},
		"two tenants":               {calls: []openai.Caller{ann, bob}, restarts: true},
		"two keys of default":       {calls: []openai.Caller{{Tenant: "default", Key: "1"}, {Tenant: "default", Key: "2"}}, restarts: true},
		"a reused name":             {calls: []openai.Caller{ann, {Tenant: "ann", TenantCreated: 1}}, restarts: true},
		"the same after an upgrade": {before: []openai.Caller{ann}, calls: []openai.Caller{ann}},
		"another after an upgrade":  {before: []openai.Caller{ann}, calls: []openai.Caller{bob}, restarts: true},
		"its own flag":              {flags: "--cache-ram 100", calls: []openai.Caller{ann, bob}},
		"its own variable":          {env: "LLAMA_ARG_CACHE_RAM=-1", calls: []openai.Caller{ann, bob}},
		"its own salt":              {params: map[string]any{"cache_salt": "all"}, calls: []openai.Caller{ann, bob}},
		"no RAM cache anyway":       {flags: "-cram 0", calls: []openai.Caller{ann, bob}, restarts: true},
	} {
		o := host(t)
		s := New(o)
		spec := apitype.ModelSpec{Name: "m", GPUs: "1", Command: strings.Fields("llama-server " + c.flags), Env: strings.Fields(c.env), SetParams: c.params}
		unittest.Contains(t, what, s.store.save(t.Context(), newStored(spec, nil, nil)), "")
		served := func(s *Serving) *resolvedModel { return s.resolver.propose(nil, s.store.all()).models["m"] }
		launch := served(s).Launch
		for _, past := range c.before {
			s.usage.add(past, openai.Usage{Model: "m", Tenant: past.Tenant, PromptTokens: 9})
		}
		for _, caller := range c.calls {
			unittest.Contains(t, what, s.addScope(t.Context(), "m", caller), "")
			s = New(o) // The server restarts.
		}
		m := served(s)
		unittest.Equal(t, what+": it restarts", m.Launch != launch, c.restarts)
		unittest.Equal(t, what+": its RAM cache is off", slices.Contains(m.Env, "LLAMA_ARG_CACHE_RAM=0"), c.restarts)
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
		served := func() *resolvedModel { return s.resolver.propose(nil, s.store.all()).models["m"] }
		launch := served().Launch
		for tenant := range strings.FieldsSeq(c.tenants) {
			must(t, s.addScope(t.Context(), "m", openai.Caller{Tenant: tenant}))
		}
		unittest.Equal(t, what+": it restarts", served().Launch != launch, c.restarts)
		if c.restarts {
			spec.Command = append(spec.Command, flag)
		}
		unittest.Equal(t, what+": its command", served().Command, spec.Command)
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
			must(t, s.addScope(t.Context(), "m", openai.Caller{Tenant: tenant}))
		}
		if read := s.described("m").metadataRead; read != nil {
			read.wait(t.Context())
		}
		unittest.Equal(t, what+": its scopes are kept apart", s.described("m").CachesPooling, c.want)
	}
}
