package models

import (
	"cmp"
	"encoding/json"
	"fmt"
	"maps"
	"os"
	"path/filepath"
	"slices"
	"strconv"
	"strings"

	"github.com/spf13/cobra"

	"github.com/gpupool/gpupool/client/apitype"
	"github.com/gpupool/gpupool/internal/cli/cmdenv"
	"github.com/gpupool/gpupool/internal/models/engine"
	"github.com/gpupool/gpupool/internal/models/engine/wrapper"
)

// modelFlags are the flags of models add and models set.
type modelFlags struct {
	spec                apitype.ModelSpec
	stopCommand, copies string
	params, presets     []string
	defaults, split     []string
	nodeLabels          []string
	wait                bool
}

func (m *modelFlags) register(c *cobra.Command) {
	s, f := &m.spec, c.Flags()
	c.Annotations = map[string]string{
		cmdenv.MainFlags: "wait alias gpus fp8 ttl pinned for env",
		cmdenv.FlagGroups: `Engine: engine kind user dir secret health stop-command
Container and placement: image volume network pool node-selector
LoRA adapters: base adapter
Remote models: url
Selectors: targets patience split
Replicas and SLOs: copies parallel unloads first-token next-token
Timeouts: start-timeout wait-timeout stall-timeout
Requests and the model list: default param preset strip upstream-name context-length unlisted`,
	}
	f.SetInterspersed(true)
	f.BoolVar(&m.wait, "wait", false, "load the model now, and show its output until it is ready")
	f.StringVar(&s.Engine, "engine", "", strings.Join(engine.Supported(), ", ")+", or command for any other (default: detected from the command)")
	f.StringVar(&s.Kind, "kind", "", "what it must answer: chat, completion, embedding or reranking (default: what it answered before)")
	f.StringVar(&s.GPUs, "gpus", "", "reserve at least: 1, 2, 1/7, 20GiB, 3g.40gb (default: sized from the model's files)")
	f.BoolVar(&s.FP8, "fp8", false, "quantise the weights to FP8 as they load (vLLM and SGLang); it changes outputs")
	f.StringVar(&s.Base, "base", "", "for a LoRA adapter: the model whose engines load it")
	f.StringVar(&s.Adapter, "adapter", "", "for a LoRA adapter: its PEFT directory, GGUF file or Hugging Face ID")
	f.StringVar(&s.URL, "url", "", "for a remote model: the base URL of its API, such as https://HOST/v1")
	f.StringSliceVar(&s.Targets, "targets", nil, "for a selector: the models that answer for it, best first, such as big,small")
	f.StringVar(&s.Patience, "patience", "", "for a selector: the extra wait that a better target is worth, or none (default 5s)")
	f.StringSliceVar(&m.split, "split", nil, "for a selector: a model that goes first for a share of the conversations, MODEL=PERCENT")
	f.StringVar(&s.Pool, "pool", "", "pool to run in (default: the first)")
	f.StringSliceVar(&m.nodeLabels, "node-selector", nil, "on Kubernetes: a label that its nodes must have, KEY=VALUE")
	f.StringVar(&s.Image, "image", "", "container image of the engine")
	f.StringArrayVar(&s.Volumes, "volume", nil, "with --image: a host path to mount, SOURCE[:TARGET][:ro]")
	f.StringVar(&s.Network, "network", "", "with --image: none, bridge, shared or host (default: podman.network)")
	f.StringVar(&s.User, "user", "", "Unix user of the engine (default: you; for root or a token, process.users.models or process.default_user)")
	f.StringVar(&s.Dir, "dir", "", "working directory of the engine")
	f.StringVar(&m.stopCommand, "stop-command", "", "shell command that stops the engine; $PORT and $PID are filled in")
	f.StringSliceVar(&s.Aliases, "alias", nil, "all other names of the model, such as a,b; replaces earlier ones")
	f.StringArrayVarP(&s.Env, "env", "e", nil, "environment of the engine: KEY=VALUE, or KEY to pass on yours")
	f.StringSliceVar(&s.Secrets, "secret", nil, "environment from a secret of tenant models: NAME, or VARIABLE=NAME; with --url, its key")
	f.StringVar(&s.Health, "health", "", "path that returns 200 once the engine is ready, or none (default /health)")
	f.BoolVar(&s.Pinned, "pinned", false, "keep it awake")
	f.StringSliceVar(&s.Unloads, "unloads", nil, "models that must leave the GPUs before it starts, even if all would fit")
	f.StringVar(&m.copies, "copies", "", "replicas that may be awake, added when slots or KV cache are full; 2..8 keeps two awake (default 1)")
	f.IntVar(&s.Parallel, "parallel", 0, "concurrent requests for each replica (default: the engine's own limit)")
	f.StringSliceVar(&s.Tenants, "for", nil, "tenants that may use it, or '*' (default: all; for an adapter, those of its base; required with --url)")
	f.StringVar(&s.FirstToken, "first-token", "", "TTFT SLO (default 10s)")
	f.StringVar(&s.NextToken, "next-token", "", "inter-token latency SLO (default 100ms)")
	f.StringVar(&s.TTL, "ttl", "", "stop its engines after this long without requests (default: when their memory is needed)")
	f.StringVar(&s.StartTimeout, "start-timeout", "", "time for the engine to become ready, downloads included (default 30m)")
	f.StringVar(&s.WaitTimeout, "wait-timeout", "",
		"time that a request may wait, including a cold start; turns off load shedding (default: 5m, plus the start)")
	f.StringVar(&s.StallTimeout, "stall-timeout", "",
		"restart an engine after this long without progress, or none (default 1m; more if computing)")
	f.BoolVar(&s.Unlisted, "unlisted", false, "leave it out of /v1/models")
	f.IntVar(&s.ContextLength, "context-length", 0,
		"raise the context to this many tokens, if gpupool chose it; otherwise only cap the length that /v1/models lists")
	f.StringVar(&s.UpstreamName, "upstream-name", "", "model name to send to the engine or the remote (default: the one that it lists)")
	f.StringSliceVar(&s.StripParams, "strip", nil, "parameter to remove from each request")
	f.StringArrayVar(&m.defaults, "default", nil, "parameter for each request that lacks it: KEY=JSON, or KEY=TEXT")
	f.StringArrayVar(&m.params, "param", nil, "parameter to set in each request: KEY=JSON, or KEY=TEXT")
	f.StringArrayVar(&m.presets, "preset", nil, "add an alias that sets a parameter: ALIAS:KEY=JSON")
}

// modelField is the JSON key of the field of apitype.ModelSpec that a flag sets.
func modelField(flag string) string {
	irregular := map[string]string{
		"alias":   "aliases",
		"secret":  "secrets",
		"for":     "tenants",
		"volume":  "volumes",
		"strip":   "strip_params",
		"param":   "set_params",
		"preset":  "presets",
		"default": "default_params",
	}
	return cmp.Or(irregular[flag], strings.ReplaceAll(flag, "-", "_"))
}

// parse returns the spec that the flags and arguments describe. The caller must still call aliasPresets.
func (m *modelFlags) parse(args []string) (apitype.ModelSpec, error) {
	s := m.spec
	least, most, isRange := strings.Cut(m.copies, "..")
	if !isRange {
		least, most = "0", cmp.Or(least, "0")
	}
	if _, err := fmt.Sscanln(least+" "+most, &s.MinCopies, &s.Copies); err != nil || s.MinCopies < 0 || s.MinCopies > s.Copies {
		return s, cmdenv.Usagef("--copies: expected a maximum or MIN..MAX, such as 4 or 2..8, got %q", m.copies)
	}
	if m.stopCommand != "" {
		s.StopCommand = []string{"sh", "-c", m.stopCommand}
	}
	for _, timeout := range []*string{&s.StartTimeout, &s.WaitTimeout, &s.StallTimeout, &s.Patience} {
		*timeout = cmdenv.APIDuration(*timeout)
	}
	if s.TTL == "none" {
		s.TTL = ""
	}
	for _, text := range m.nodeLabels {
		key, value, ok := strings.Cut(text, "=")
		if _, repeated := s.NodeSelector[key]; !ok || repeated {
			return s, cmdenv.Usagef("--node-selector: expected KEY=VALUE with each key once, such as karpenter.sh/capacity-type=on-demand, got %q", text)
		}
		s.NodeSelector = merged(s.NodeSelector, map[string]string{key: value})
	}
	var errs [3]error
	s.SetParams, errs[0] = parseParams("--param", m.params)
	s.DefaultParams, errs[1] = parseParams("--default", m.defaults)
	s.Split, errs[2] = parseSplit(m.split)
	if err := cmp.Or(errs[:]...); err != nil {
		return s, err
	}
	for _, text := range m.presets {
		target, value, ok := strings.Cut(text, "=")
		colon := strings.LastIndexByte(target, ':') // An alias may have colons, as in qwen:fast.
		if !ok || colon < 1 {
			return s, cmdenv.Usagef("--preset: expected ALIAS:KEY=VALUE, such as precise:temperature=0, got %q", text)
		}
		s.Presets = mergedPresets(s.Presets, map[string]map[string]any{target[:colon]: {target[colon+1:]: jsonOrText(value)}})
	}
	argsErr := addArguments(&s, args)
	return s, argsErr
}

func parseParams(flag string, entries []string) (params map[string]any, _ error) {
	for _, text := range entries {
		key, value, ok := strings.Cut(text, "=")
		if !ok {
			return nil, cmdenv.Usagef("%s: expected KEY=VALUE, such as temperature=0.7, got %q", flag, text)
		}
		params = merged(params, map[string]any{key: jsonOrText(value)})
	}
	return params, nil
}

func parseSplit(entries []string) (split map[string]int, _ error) {
	for _, text := range entries {
		at := strings.LastIndexByte(text, '=') // A model's name may have one too.
		share, err := strconv.Atoi(strings.TrimSuffix(text[at+1:], "%"))
		if _, repeated := split[text[:max(at, 0)]]; at < 1 || err != nil || repeated {
			return nil, cmdenv.Usagef("--split: expected MODEL=PERCENT with a whole number and each model once, such as new=5, got %q", text)
		}
		split = merged(split, map[string]int{text[:at]: share})
	}
	return split, nil
}

// hubAdapter returns the source of --adapter if it names a Hugging Face repository, and otherwise the zero value.
func (m *modelFlags) hubAdapter() source {
	from, _ := modelSource(m.spec.Adapter)
	return source{Source: from.Source} // Keep the hub repository, and drop a local path.
}

func jsonOrText(text string) (value any) {
	if json.Unmarshal([]byte(text), &value) != nil {
		return text
	}
	return value
}

func merged[V any](old, update map[string]V) map[string]V {
	all := map[string]V{}
	maps.Copy(all, old)
	maps.Copy(all, update)
	return all
}

func mergedPresets(old, update map[string]map[string]any) map[string]map[string]any {
	all := merged(old, nil)
	for name, params := range update { // map order is irrelevant: each preset is merged independently
		all[name] = merged(all[name], params)
	}
	return all
}

// aliasPresets makes the name of each preset an alias.
func aliasPresets(s *apitype.ModelSpec) {
	for _, name := range slices.Sorted(maps.Keys(s.Presets)) {
		if name != s.Name && !slices.Contains(s.Aliases, name) {
			s.Aliases = append(slices.Clip(s.Aliases), name)
		}
	}
}

// addArguments sets the name and the command, and resolves variables and paths against the user's shell.
func addArguments(s *apitype.ModelSpec, args []string) (err error) {
	s.Name, s.Command = args[0], slices.Clone(args[1:])
	if s.Env, err = cmdenv.InheritEnv(s.Env); err != nil {
		return err
	}
	dir, err := os.Getwd()
	if err != nil {
		return cmdenv.Usagef("cannot resolve relative paths: %w", err)
	}
	ResolvePaths(s, dir)
	if advice := traceScript(s); advice != "" {
		fmt.Fprintln(os.Stderr, "warning:", advice)
	}
	return nil
}

// traceScript marks a script that ends in an engine, unless --engine command asks to leave it alone.
func traceScript(s *apitype.ModelSpec) (advice string) {
	if s.Image != "" || s.Engine == "command" {
		return ""
	}
	// A script that is called from its own project runs there. The engine's user may be unable to enter other directories.
	dir := s.Dir
	if here, err := os.Getwd(); err == nil && slices.ContainsFunc(s.Command, func(word string) bool { return strings.HasPrefix(word, here+"/") }) {
		dir = cmp.Or(dir, here)
	}
	marked, advice := wrapper.Trace(s.Command, cmp.Or(dir, "/"), append(os.Environ(), s.Env...))
	if !slices.Equal(marked, s.Command) || advice != "" {
		s.Command, s.Dir = marked, dir
	}
	return advice
}

// ResolvePaths makes a model's relative paths absolute, because its engine runs in another directory.
func ResolvePaths(s *apitype.ModelSpec, dir string) {
	absolute := func(path string) string {
		if expanded, err := cmdenv.ExpandHome(path); err == nil {
			path = expanded
		}
		if path == "" || filepath.IsAbs(path) {
			return path
		}
		return filepath.Join(dir, path)
	}
	s.Adapter = absolute(s.Adapter)
	for i, volume := range s.Volumes {
		source, _, _ := strings.Cut(volume, ":")
		s.Volumes[i] = absolute(source) + volume[len(source):]
	}
	if s.Image != "" { // The remaining paths refer to the container's file system.
		return
	}
	s.Dir = absolute(s.Dir)
	switch {
	case s.Dir != "": // Relative paths in the command refer to that directory.
		return
	case engine.IsScriptOrContainer(s.Command): // The paths in a script or container command cannot be rewritten.
		if hasRelativePath(strings.Join(s.Command, " "), dir) {
			s.Dir = dir
		}
		return
	}
	for i, word := range s.Command {
		option := "" // such as "--model=" in --model=./small.gguf
		if name, value, joined := strings.Cut(word, "="); joined && strings.HasPrefix(name, "-") {
			option, word = name+"=", value
		}
		// Leave a program name without a slash alone: it is looked up in PATH.
		if isLocalPath(word, absolute(word)) && (i > 0 || strings.Contains(word, "/")) {
			s.Command[i] = option + absolute(word)
		}
	}
}

// isLocalPath distinguishes a relative path from a Hugging Face ID, a subcommand or another value. path is the
// absolute form of word.
func isLocalPath(word, path string) bool {
	if strings.HasPrefix(word, "./") || strings.HasPrefix(word, "../") || strings.HasPrefix(word, "~/") {
		return true
	}
	info, err := os.Stat(path)
	switch {
	case err != nil || word == "" || filepath.IsAbs(word):
		return false
	case strings.Contains(word, "/"):
		return true
	case info.IsDir():
		_, err := os.Stat(filepath.Join(path, "config.json"))
		return err == nil
	}
	return filepath.Ext(word) != ""
}

func hasRelativePath(script, dir string) bool {
	words := strings.FieldsFunc(script, func(r rune) bool { return strings.ContainsRune(" \t\n;&|()<>=:'\"", r) })
	return slices.ContainsFunc(words, func(word string) bool { return word[0] != '~' && isLocalPath(word, filepath.Join(dir, word)) })
}
