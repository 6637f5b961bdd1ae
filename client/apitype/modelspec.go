package apitype

import (
	"cmp"
	"encoding/json"
	"errors"
	"fmt"
	"maps"
	"reflect"
	"regexp"
	"slices"
	"strings"
	"time"
	"unicode"

	"github.com/gpupool/gpupool/internal/core/work"
)

// The values of Model.Kind.
const (
	KindChat          = "chat"
	KindCompletion    = "completion" // It continues a text, but has no chat template.
	KindEmbedding     = "embedding"
	KindReranking     = "reranking"
	KindTranscription = "transcription"
)

// MayChat reports whether the model is of the kind chat, or of an unknown kind.
func (m Model) MayChat() bool { return m.Kind == KindChat || m.Kind == "" }

// CheckForm validates a spec without a server. It must describe a model with an engine, a LoRA adapter, a remote
// model or a selector, and its values must be well formed.
func (s ModelSpec) CheckForm() error {
	if s.IsSelector() || s.Patience != "" || len(s.Split) > 0 {
		return cmp.Or(s.checkNames(), s.checkSelector())
	}
	if s.IsRemote() {
		return cmp.Or(s.checkNames(), s.checkRemote())
	}
	if s.MinCopies > s.MaxCopies() {
		return fmt.Errorf("expected min_copies to be at most copies (%d), got %d", s.MaxCopies(), s.MinCopies)
	}
	_, badTimeout := s.Timeouts()
	return cmp.Or(s.checkNames(), s.checkKind(), s.checkEngine(), s.checkNodeSelector(), s.checkParams(), badTimeout)
}

// MaxCopies returns Copies, or its default: MinCopies, and at least 1.
func (s ModelSpec) MaxCopies() int { return max(cmp.Or(s.Copies, s.MinCopies), 1) }

// StaysAwake reports whether the model is pinned, or has a minimum of replicas.
func (s ModelSpec) StaysAwake() bool { return s.Pinned || s.MinCopies > 0 }

// IsDotSegment reports whether a name is . or .., which browsers and proxies remove from a path, however it is escaped.
// Earlier releases have stored such models. A path names one with a space before it, with which no name begins.
func IsDotSegment(name string) bool { return name == "." || name == ".." }

func (s ModelSpec) checkNames() error {
	for _, name := range append([]string{s.Name}, s.Aliases...) {
		if strings.ContainsFunc(name, unicode.IsControl) {
			return fmt.Errorf("expected a name without control characters, got %q", name)
		}
	}
	if strings.TrimSpace(s.Name) != s.Name {
		return fmt.Errorf("expected a name that neither begins nor ends with a space, got %q", s.Name)
	}
	return nil
}

// checkKind requires either a command or a source, or a base and an adapter. An adapter may not set fields that configure an
// engine.
func (s ModelSpec) checkKind() error {
	if s.Base == "" && s.Adapter == "" && (len(s.Command) > 0 || s.Source != "") {
		return nil
	}
	engineFields := s.fieldsOtherThan("name", "aliases", "tenants", "base", "adapter", "unlisted", "context_length",
		"strip_params", "default_params", "set_params", "presets")
	switch {
	case s.Base == "" && s.Adapter == "":
		return errors.New("expected the command that starts its engine, such as vllm serve … --port $PORT, or a base and an adapter, or targets, or a url; " +
			"models add also takes a Hugging Face ID such as Qwen/Qwen3-8B, or a GGUF file")
	case s.Base == "" || s.Adapter == "":
		return errors.New("a LoRA adapter needs both its base model (--base) and its path (--adapter)")
	case !strings.HasPrefix(s.Adapter, "/"):
		return fmt.Errorf("expected an absolute path for the adapter, got %q", s.Adapter)
	case len(engineFields) > 0:
		return fmt.Errorf("an adapter runs in the engines of its base model, so set %s on %s", strings.Join(engineFields, ", "), s.Base)
	}
	return nil
}

// fieldsOtherThan returns the JSON keys of the fields that are set, apart from the given ones.
func (s ModelSpec) fieldsOtherThan(keys ...string) []string {
	return slices.DeleteFunc(s.Diff(ModelSpec{}), func(key string) bool { return slices.Contains(keys, key) })
}

func (s ModelSpec) checkEngine() error {
	switch {
	case !slices.Contains([]string{"", KindChat, KindCompletion, KindEmbedding, KindReranking}, s.Kind):
		return fmt.Errorf("expected the kind chat, completion, embedding or reranking, got %q", s.Kind)
	case s.Source != "" && len(s.Command) > 0 && !strings.HasPrefix(s.Command[0], "-"):
		return fmt.Errorf("expected only flags in the command of a model with a source, got %q: leave out the source to give a whole command", s.Command[0])
	case s.SourcePath != "" && (s.Source == "" || !strings.HasPrefix(s.SourcePath, "/")):
		return fmt.Errorf("expected source_path to be the absolute path of a source's files, got %q for the source %q", s.SourcePath, s.Source)
	case s.Dir != "" && !strings.HasPrefix(s.Dir, "/"):
		return fmt.Errorf("expected an absolute path for the working directory, got %q", s.Dir)
	case s.Health != "" && s.Health != "none" && !strings.HasPrefix(s.Health, "/"):
		return fmt.Errorf("expected a health path such as /health, or none, got %q", s.Health)
	case len(s.StopCommand) > 0 && s.StopCommand[0] == "":
		return errors.New("the stop command's first word is empty: give the program to run")
	}
	for _, volume := range s.Volumes {
		if _, err := work.ParseVolume(volume); err != nil {
			return err
		}
	}
	return nil
}

// checkNodeSelector has the syntax of Kubernetes' labels (IsQualifiedName and IsValidLabelValue in apimachinery), so that
// clients need not import that module.
func (s ModelSpec) checkNodeSelector() error {
	const dns, name = `[a-z0-9]([-a-z0-9]*[a-z0-9])?`, `[[:alnum:]]([-\w.]{0,61}[[:alnum:]])?`
	for _, key := range slices.Sorted(maps.Keys(s.NodeSelector)) {
		label := key + "=" + s.NodeSelector[key]
		if !regexp.MustCompile(`^(`+dns+`(\.`+dns+`)*/)?`+name+`=(`+name+`)?$`).MatchString(label) || strings.Index(key, "/") > 253 {
			return fmt.Errorf("expected a node label such as karpenter.sh/capacity-type=on-demand in the node selector, got %q: "+
				"kubectl get nodes --show-labels lists them", label)
		}
	}
	return nil
}

func (s ModelSpec) checkParams() error {
	keys := slices.AppendSeq(slices.Clone(s.StripParams), maps.Keys(s.SetParams))
	keys = slices.AppendSeq(keys, maps.Keys(s.DefaultParams))
	for _, name := range slices.Sorted(maps.Keys(s.Presets)) {
		if name != s.Name && !slices.Contains(s.Aliases, name) {
			return fmt.Errorf("preset %q is neither the model's name nor one of its aliases: add it as an alias, or remove the preset", name)
		}
		keys = slices.AppendSeq(keys, maps.Keys(s.Presets[name]))
	}
	switch {
	case slices.Contains(keys, "model"):
		return errors.New(`the parameter "model" routes the request and cannot be set or stripped: use upstream_name (--upstream-name)`)
	case slices.Contains(keys, ""):
		return errors.New("expected the name of a request parameter, got an empty one")
	}
	return nil
}

// Diff returns the sorted JSON keys of the fields in which two specs differ.
func (s ModelSpec) Diff(other ModelSpec) (keys []string) {
	if reflect.DeepEqual(s, other) { // Comparing the encodings is slow.
		return nil
	}
	a, b := reflect.ValueOf(s), reflect.ValueOf(other)
	for key, i := range modelFields() { // map order is irrelevant: sorted below
		if encodeField(a.Field(i)) != encodeField(b.Field(i)) {
			keys = append(keys, key)
		}
	}
	slices.Sort(keys)
	return keys
}

// encodeField is equal for values that mean the same, such as nil and an empty list, or 1 and 1.0.
func encodeField(v reflect.Value) string {
	if kind := v.Kind(); (kind == reflect.Slice || kind == reflect.Map) && v.Len() == 0 {
		return ""
	}
	b, err := json.Marshal(v.Interface())
	if err != nil {
		return err.Error()
	}
	return string(b)
}

// modelFields maps the JSON keys of ModelSpec to the indices of its fields.
func modelFields() map[string]int {
	fields := map[string]int{}
	for f := range reflect.TypeFor[ModelSpec]().Fields() {
		key, _, _ := strings.Cut(f.Tag.Get("json"), ",")
		fields[key] = f.Index[0]
	}
	return fields
}

// Apply returns a copy of a spec with the update's fields changed. It returns an error if Fields has
// an unknown key, or "name".
func (u ModelUpdate) Apply(to ModelSpec) (ModelSpec, error) {
	fields := modelFields()
	delete(fields, "name")
	for _, key := range u.Fields {
		i, known := fields[key]
		if !known {
			return to, work.Invalidf("field %q cannot be changed: expected one of %s",
				key, strings.Join(slices.Sorted(maps.Keys(fields)), ", "))
		}
		reflect.ValueOf(&to).Elem().Field(i).Set(reflect.ValueOf(u.Spec).Field(i))
	}
	return to, nil
}

// The default SLOs.
const (
	defaultTTFT       = 10 * time.Second
	defaultInterToken = 100 * time.Millisecond
)

// Objectives returns the SLOs for the time to first token and the inter-token latency. They default to
// 10 s and 100 ms. It returns an error if one is not a valid duration.
func (s ModelSpec) Objectives() (first, next time.Duration, err error) {
	if first, err = parseDuration("first_token", s.FirstToken); err != nil {
		return 0, 0, err
	}
	if next, err = parseDuration("next_token", s.NextToken); err != nil {
		return 0, 0, err
	}
	return cmp.Or(first, defaultTTFT), cmp.Or(next, defaultInterToken), nil
}

// ModelTimeouts are the timeouts of a ModelSpec. Zero selects the default, and a negative Stall means none.
type ModelTimeouts struct{ TTL, Start, Wait, Stall time.Duration }

// Timeouts parses the spec's timeouts, and returns an error if one is not a valid duration.
func (s ModelSpec) Timeouts() (t ModelTimeouts, err error) {
	var errs [4]error
	t.TTL, errs[0] = parseDuration("ttl", s.TTL)
	t.Start, errs[1] = parseDuration("start_timeout", s.StartTimeout)
	t.Wait, errs[2] = parseDuration("wait_timeout", s.WaitTimeout)
	if s.StallTimeout == "none" {
		t.Stall = -1
	} else {
		t.Stall, errs[3] = parseDuration("stall_timeout", s.StallTimeout)
	}
	return t, cmp.Or(errs[:]...)
}
