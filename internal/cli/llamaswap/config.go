// Package llamaswap converts a llama-swap configuration into model definitions, and lists the settings
// that have no equivalent. It follows internal/config of github.com/mostlygeek/llama-swap.
//
// The cost is linear in the size of the file with its macros expanded, which is bounded.
package llamaswap

import (
	"cmp"
	"fmt"
	"maps"
	"slices"
	"strings"

	"github.com/gpupool/gpupool/client/apitype"
	"github.com/gpupool/gpupool/internal/input"
	"github.com/gpupool/gpupool/internal/models/engine"
)

// Options describe the machine that the configuration was written for, and the pool that it moves to.
type Options struct {
	LookupEnv func(string) (string, bool) // resolves ${env.NAME}
	Dir       string                      // llama-swap's working directory, an absolute path
	MaxGPUs   int                         // GPUs of the pool's largest host; 0 means unknown

	TenantsOf func(model string) []string // says who may use a peer's model, which is left out if nobody may
}

// Config is a converted configuration.
type Config struct {
	Models []*Model // in the order of the file, then those of its peers, and the selectors last
	Notes  []Note
}

// Model is one converted model.
type Model struct {
	Spec    apitype.ModelSpec
	Preload bool
	Key     string // for a peer's model: the value of its secret
	Err     error  // why it cannot be imported; then only Spec.Name is meaningful
}

// Note reports a setting that was dropped or changed.
type Note struct {
	Setting string   `json:"setting"`
	Models  []string `json:"models,omitempty"` // empty for a global setting
	Message string   `json:"message"`
}

// converter holds the state of one conversion.
type converter struct {
	Options
	Config
	macros       macros
	globalTTL    int // seconds
	startTimeout int // seconds
	noteIndex    map[noteKey]int
	byName       map[string]*Model // by name or alias; a selector's name gives its first target
	selectors    []*Model
}

type noteKey struct {
	setting, message string
	global           bool
}

// Parse converts the configuration in b. A fault in one model sets its Err and leaves the others usable.
func Parse(path string, b []byte, o Options) (*Config, error) {
	root, err := input.ParseYAML(path, b)
	if err != nil {
		return nil, err
	}
	if !child(root, "services").Null && child(root, "models").Null {
		return nil, root.Errorf("%s", engine.ComposeAdvice)
	}
	if len(child(root, "models").Entries)+len(child(root, "peers").Entries) == 0 {
		return nil, root.Errorf("expected a llama-swap configuration, whose top-level key models maps each name to a cmd")
	}
	c := &converter{Options: o, noteIndex: map[noteKey]int{}, byName: map[string]*Model{}}
	c.macros, err = newMacros(o.LookupEnv).with(child(root, "macros"))
	if err != nil {
		return nil, err
	}
	global := section{converter: c, macros: c.macros}
	err = global.decode(root, "", map[string]any{
		"globalTTL": &c.globalTTL, "healthCheckTimeout": &c.startTimeout,
		"models": nil, "macros": nil, "groups": nil, "routing": nil, "hooks": nil, "selectors": nil, "peers": nil,
	})
	if err != nil {
		return nil, err
	}
	for _, e := range child(root, "models").Entries {
		c.Models = append(c.Models, c.convertModel(e))
	}
	c.indexNames()
	remotes, err := global.convertPeers(root)
	if err != nil {
		return nil, err
	}
	if err := global.convertRouting(root); err != nil {
		return nil, err
	}
	c.Models = slices.Concat(c.Models, remotes, c.selectors)
	for _, m := range c.Models {
		m.Err = cmp.Or(m.Err, m.Spec.CheckForm())
	}
	return &c.Config, nil
}

// indexNames fills byName. As in llama-swap, a model's name takes precedence over another model's alias.
func (c *converter) indexNames() {
	for _, m := range c.Models {
		c.byName[m.Spec.Name] = m
	}
	for _, m := range c.Models {
		var aliases []string
		for _, alias := range m.Spec.Aliases {
			switch owner := c.byName[alias]; owner {
			case nil:
				c.byName[alias] = m
				aliases = append(aliases, alias)
			case m: // The model already has this name.
			default:
				delete(m.Spec.Presets, alias)
				section{converter: c, model: m.Spec.Name}.note("aliases", "dropped %q, which already names model %s",
					alias, owner.Spec.Name)
			}
		}
		m.Spec.Aliases = aliases
	}
}

// child returns the value at a path of keys, or a null value. Keys are case-sensitive, as in llama-swap.
func child(n *input.Node, path ...string) *input.Node {
	for _, key := range path {
		i := slices.IndexFunc(n.Entries, func(e input.Entry) bool { return e.Key.Text == key })
		if i < 0 {
			return &input.Node{Null: true}
		}
		n = n.Entries[i].Value
	}
	return n
}

// section reads the global settings, or those of one model.
type section struct {
	*converter
	model  string
	macros macros
}

// note records a message. The same message for several models becomes one Note.
func (s section) note(setting, format string, args ...any) {
	key := noteKey{setting, fmt.Sprintf(format, args...), s.model == ""}
	i, seen := s.noteIndex[key]
	if !seen {
		i = len(s.Notes)
		s.noteIndex[key] = i
		s.Notes = append(s.Notes, Note{Setting: setting, Message: key.message})
	}
	// Add the model to the note, unless it was the last one added.
	if models := s.Notes[i].Models; s.model != "" && (len(models) == 0 || models[len(models)-1] != s.model) {
		s.Notes[i].Models = append(s.Notes[i].Models, s.model)
	}
}

// decode expands macros in the values of a mapping and stores them in the targets, by key. A nil target
// marks a key that the caller reads itself. Every other key gets a note, so nothing is dropped silently.
func (s section) decode(n *input.Node, prefix string, targets map[string]any) error {
	if !n.Null && n.Kind != input.Mapping {
		return n.Errorf("%s: expected keys with values (key: value)", cmp.Or(strings.TrimSuffix(prefix, "."), s.model))
	}
	for _, e := range n.Entries {
		key := prefix + e.Key.Text
		target, known := targets[e.Key.Text]
		switch {
		case !known:
			s.note(key, "%s", advice(key, slices.Sorted(maps.Keys(targets))))
		case target != nil:
			if err := s.decodeValue(e.Value, key, target); err != nil {
				return err
			}
		}
	}
	return nil
}

func (s section) decodeValue(n *input.Node, key string, target any) error {
	expanded, err := s.macros.expand(n)
	if err != nil {
		return err
	}
	return expanded.DecodeKey(key, target)
}

// boolean also accepts the YAML 1.1 spellings, as llama-swap's parser does.
type boolean bool

// UnmarshalText implements encoding.TextUnmarshaler.
func (b *boolean) UnmarshalText(text []byte) error {
	word := strings.ToLower(string(text))
	*b = boolean(slices.Contains([]string{"true", "yes", "on", "y"}, word))
	if !bool(*b) && !slices.Contains([]string{"false", "no", "off", "n"}, word) {
		return fmt.Errorf("expected true or false, got %q", text)
	}
	return nil
}

// colocationAdvice is the advice for llama-swap's settings that control which models run together.
const colocationAdvice = "not imported: models run together whenever they fit in GPU memory; see --unloads and --pinned of models set"

// advice names the replacement for a setting that is not imported.
func advice(key string, known []string) string {
	switch key {
	case "apiKeys":
		return "import each key, so that its clients keep working: gpupool tokens create --key-file FILE"
	case "profiles":
		return "not supported: point a name at another model with models set --alias"
	case "matrix":
		return colocationAdvice
	case "capacities":
		return "not needed: each engine's memory is measured; reserve more for it with models set --gpus"
	case "evict_cost":
		return "not imported: start times are measured; keep a model loaded with models set --pinned"
	case "startPort":
		return "not needed: each engine gets a free port"
	case "includeAliasesInList":
		return "not needed: /v1/models always lists aliases"
	case "logLevel", "logTimeFormat", "logToStdout", "logRequests":
		return "logging is part of the server's configuration; see an engine's output with gpupool models logs"
	case "metricsMaxInMemory", "captureBuffer", "store", "performance", "ui":
		return "not supported: statistics are in gpupool models and /metrics"
	case "name", "description", "metadata", "capabilities.in", "capabilities.out", "capabilities.tools", "capabilities.reranker":
		return "not shown in /v1/models"
	case "timeouts":
		return "see --wait-timeout and --stall-timeout of gpupool models set"
	case "routing.scheduler":
		return "not supported: requests are ordered by their TTFT SLO (models set --first-token)"
	case "sendLoadingState", "unloadTimeout", "compat", "upstream":
		return "not supported"
	}
	name := key[strings.LastIndex(key, ".")+1:]
	if strings.HasPrefix(key, "peers.") {
		switch name {
		case "enablePassthroughAuth":
			return "not supported: a caller's key never leaves; give the peer an apiKey"
		case "timeouts":
			return "see --stall-timeout of gpupool models set"
		case "catalog", "tailcatKey":
			return "not supported"
		}
	}
	closest := input.Closest(name, known)
	// Prefer a key that differs only in case and separators, such as cmdStop for cmd_stop.
	if i := slices.IndexFunc(known, func(k string) bool { return strings.EqualFold(k, strings.NewReplacer("_", "", "-", "").Replace(name)) }); i >= 0 {
		closest = known[i]
	}
	if closest != "" {
		return fmt.Sprintf("unknown setting, ignored: did you mean %s?", closest)
	}
	return "unknown setting, ignored (YAML anchors in it still apply)"
}
