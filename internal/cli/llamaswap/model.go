package llamaswap

import (
	"cmp"
	"fmt"
	"net/url"
	"slices"
	"strings"

	"github.com/gpupool/gpupool/client/apitype"
	"github.com/gpupool/gpupool/internal/input"
	"github.com/gpupool/gpupool/internal/lazyregexp"
)

// Fields returns the JSON keys of the fields that the file controls. Importing over an existing model changes only
// these, which preserves settings made in gpupool, such as its tenants.
func (m *Model) Fields() []string {
	fields := []string{"aliases", "command", "context_length", "dir", "env", "health", "parallel", "presets",
		"set_params", "start_timeout", "stop_command", "strip_params", "ttl", "unlisted", "unloads", "upstream_name"}
	if m.Spec.IsSelector() {
		fields = []string{"targets", "unlisted"}
	} else if m.Spec.IsRemote() {
		fields = []string{"aliases", "presets", "secrets", "set_params", "strip_params"}
	}
	// Add every other field that the import has set, such as gpus or pinned.
	fields = append(fields, m.Spec.Diff(apitype.ModelSpec{Name: m.Spec.Name})...)
	slices.Sort(fields)
	return slices.Compact(fields)
}

func (c *converter) convertModel(e input.Entry) *Model {
	m := &Model{Spec: apitype.ModelSpec{Name: e.Key.Text}}
	if strings.Contains(e.Key.Text, "${env.") {
		m.Err = section{converter: c, macros: c.macros}.decodeValue(e.Key, "models", &m.Spec.Name)
	}
	s := section{converter: c, model: m.Spec.Name}
	if m.Err == nil {
		s.macros, m.Err = c.macros.with(child(e.Value, "macros"))
	}
	if m.Err == nil {
		s.macros.values["MODEL_ID"] = withText(e.Key, m.Spec.Name)
		m.Err = s.readModel(e.Value, &m.Spec)
	}
	return m
}

func (s section) readModel(n *input.Node, spec *apitype.ModelSpec) error {
	var proxy string
	ttl := -1 // selects globalTTL
	// Keys with a nil target are read separately.
	err := s.decode(n, "", map[string]any{
		"aliases": &spec.Aliases, "env": &spec.Env, "proxy": &proxy, "checkEndpoint": &spec.Health, "ttl": &ttl,
		"unlisted": (*boolean)(&spec.Unlisted), "useModelName": &spec.UpstreamName, "concurrencyLimit": &spec.Parallel,
		"cmd": nil, "cmdStop": nil, "macros": nil, "filters": nil, "capabilities": nil,
	})
	var commandErr, stopErr error
	spec.Command, commandErr = s.readCommand(child(n, "cmd"), "cmd")
	spec.StopCommand, stopErr = s.readCommand(child(n, "cmdStop"), "cmdStop")
	err = cmp.Or(err, commandErr, stopErr, s.readFilters(child(n, "filters"), spec),
		s.decode(child(n, "capabilities"), "capabilities.", map[string]any{"context": &spec.ContextLength}))
	if ttl == -1 {
		ttl = s.globalTTL
	}
	switch {
	case err != nil:
		return err
	case len(spec.Command) == 0:
		return n.Errorf("expected a cmd that starts the engine")
	case ttl < 0 || spec.Parallel < 0:
		return n.Errorf("expected a ttl and a concurrencyLimit of 0 or more, got %d and %d", ttl, spec.Parallel)
	}
	spec.Health = healthPath(spec.Health)
	if spec.Health == "none" && strings.Contains(strings.Join(spec.Command, " "), "llama-server") {
		spec.Health = ""
		s.note("checkEndpoint", "replaced none with /health: llama-server opens its port before it can answer")
	}
	s.setTimeouts(spec, ttl)
	s.checkEnv(spec)
	if err := s.adaptPort(spec, proxy); err != nil {
		return n.Errorf("%s", err)
	}
	if strings.Contains(fmt.Sprint(spec.Aliases, spec.UpstreamName, spec.SetParams, spec.Presets), portMacro) {
		s.note("macros", "left ${PORT} as text in names and filters: an engine gets its port only when it starts")
	}
	s.adaptGPUs(spec)
	s.adaptPaths(spec)
	return nil
}

func (s section) setTimeouts(spec *apitype.ModelSpec, ttl int) {
	const minStartTimeout, defaultWaitTimeout = 15, 300 // seconds: llama-swap's minimum, and gpupool's default
	if ttl > 0 {
		spec.TTL = fmt.Sprintf("%ds", ttl)
	}
	if s.startTimeout != 0 {
		spec.StartTimeout = fmt.Sprintf("%ds", max(s.startTimeout, minStartTimeout))
	}
	if s.startTimeout > defaultWaitTimeout { // llama-swap holds a request for as long as its engine may take to start.
		spec.WaitTimeout = spec.StartTimeout
	}
}

// healthPath converts checkEndpoint. The default becomes empty, which selects the engine's own path.
func healthPath(endpoint string) string {
	endpoint = strings.TrimSpace(endpoint)
	// Of a full URL, keep only the path and query. The dummy port 1 lets it parse.
	if u, err := url.Parse(strings.ReplaceAll(endpoint, portMacro, "1")); err == nil && u.Host != "" {
		endpoint = u.RequestURI()
	}
	switch endpoint {
	case "", "/health":
		return ""
	case "none":
		return endpoint
	}
	return "/" + strings.TrimPrefix(endpoint, "/")
}

var secretName = lazyregexp.New(`(?i)(^|_)(TOKEN|KEY|SECRET|PASSWORD)$`)

// checkEnv drops malformed environment entries, and adds a note for each that looks like a credential.
func (s section) checkEnv(spec *apitype.ModelSpec) {
	var env []string
	for _, entry := range spec.Env {
		name, _, hasValue := strings.Cut(entry, "=")
		if !hasValue || name == "" {
			s.note("env", "dropped an entry that is not NAME=VALUE")
			continue
		}
		if secretName().MatchString(name) {
			s.note("env", "%s is stored with the model, where operators can read it: prefer gpupool secrets and models set --secret", name)
		}
		env = append(env, entry)
	}
	spec.Env = env
	if slices.ContainsFunc(spec.Command, func(word string) bool { return strings.HasPrefix(word, "--api-key") }) {
		s.note("cmd", "remove --api-key: gpupool authenticates clients itself, and does not forward their keys")
	}
}

// readFilters converts the request filters. As in llama-swap, they never touch the parameter "model",
// and each key of setParamsByID is also an alias.
func (s section) readFilters(n *input.Node, spec *apitype.ModelSpec) error {
	var strip, legacyStrip string
	err := s.decode(n, "filters.", map[string]any{
		"stripParams": &strip, "strip_params": &legacyStrip, "setParams": &spec.SetParams, "setParamsByID": nil,
	})
	if err != nil {
		return err
	}
	for param := range strings.SplitSeq(cmp.Or(strip, legacyStrip), ",") {
		spec.StripParams = append(spec.StripParams, strings.TrimSpace(param))
	}
	slices.Sort(spec.StripParams)
	spec.StripParams = slices.DeleteFunc(slices.Compact(spec.StripParams), func(p string) bool { return p == "" || p == "model" })
	delete(spec.SetParams, "model")

	presets := child(n, "setParamsByID") // gpupool calls the parameters of an alias a preset.
	if !presets.Null && presets.Kind != input.Mapping {
		return presets.Errorf("filters.setParamsByID: expected names, each with the parameters to set")
	}
	for _, e := range presets.Entries {
		var name string
		var params map[string]any
		if err := cmp.Or(s.decodeValue(e.Key, "filters.setParamsByID", &name), s.decodeValue(e.Value, "filters.setParamsByID", &params)); err != nil {
			return err
		}
		delete(params, "model")
		addAlias(spec, name, params)
	}
	return nil
}

// addAlias adds a name with the parameters to set for it, which may be none. Duplicates are removed later.
func addAlias(spec *apitype.ModelSpec, name string, params map[string]any) {
	if name != spec.Name {
		spec.Aliases = append(spec.Aliases, name)
	}
	if len(params) == 0 {
		return
	}
	if spec.Presets == nil {
		spec.Presets = map[string]map[string]any{}
	}
	spec.Presets[name] = params
}
