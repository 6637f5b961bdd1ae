package engine

import (
	"cmp"
	"encoding/json"
	"slices"
	"strings"

	"github.com/gpupool/gpupool/internal/models/hub"
	"github.com/gpupool/gpupool/internal/site/program"
)

// An engine is wrapped if a container or a script stands between it and the model's command.

// wrapsVariable marks the command of a script, as in: env GPUPOOL_WRAPS=JSON ./serve.sh. See package wrapper.
const wrapsVariable = "GPUPOOL_WRAPS="

// WithScriptCall marks a script's command with the command of the engine that it ends in, and with call, the first word
// of that line as the script spells it. The mark is stored in clear text, so secrets are left out.
func WithScriptCall(script []string, call string, wrapped []string) []string {
	words := append([]string{call}, withoutOptions(wrapped, "--api-key", "--hf-token", "-hft")...)
	for i, word := range words {
		if withheldVariable().MatchString(strings.TrimPrefix(word, "--env=")) {
			words[i] = word[:strings.IndexByte(word, '=')+1] + "WITHHELD"
		}
	}
	text, _ := json.Marshal(words) // Strings always encode.
	return append([]string{"env", wrapsVariable + string(text)}, script...)
}

// ScriptCall reverses WithScriptCall. call is "" for any other command. The script's own command is command[2:].
func ScriptCall(command []string) (call string, wrapped []string) {
	if len(command) > 2 && strings.HasPrefix(command[1], wrapsVariable) &&
		json.Unmarshal([]byte(command[1][len(wrapsVariable):]), &wrapped) == nil && len(wrapped) > 1 {
		return wrapped[0], wrapped[1:]
	}
	return "", command
}

// Unwrap returns the command and the environment of the engine itself, with the paths that its files have on the host.
func (k Kind) Unwrap(command, env []string) (args, engineEnv []string) {
	_, args = ScriptCall(command)
	if first(args) == "env" {
		env = slices.Concat(env, args) // Words other than assignments are never looked up.
	}
	c := FindContainer(args)
	if c == nil || c.Image == "" {
		return args, env
	}
	args, _, _ = c.engineCommand(k)
	env = c.env(env)
	cache := hub.Cache(append([]string{"HOME=/root"}, env...))
	for _, words := range [][]string{args, env} {
		for i, word := range words {
			at := strings.IndexByte(word, '=') + 1
			words[i] = word[:at] + cmp.Or(c.translate(word[at:], inContainer), word[at:])
		}
	}
	return args, append(env, "HF_HUB_CACHE="+c.translate(cache, inContainer))
}

// serves reports whether a command starts this kind's server with a model, unlike "pip install vllm" or
// "llama-server --version".
func (k Kind) serves(command, env []string) bool {
	i := findProgram(command, k.isProgram)
	return i >= 0 && k.IsKnown() && k.Options(command, env).Source != "" &&
		(k.isModule == nil || k.isModule(command[i]) || first(command[i+1:]) == "serve")
}

// ServerKind returns the kind of engine that a line of a script starts, or "" if it is any other command.
func ServerKind(command, env []string) string {
	k, _ := Find(Detect(command)) // Detect returns only known names.
	if c := FindContainer(command); c != nil && (k.IsKnown() || c.run.has("-p", "--publish")) || k.serves(command, env) {
		return k.Name
	}
	return ""
}

// PrepareCall is Prepare for the line of a script, which was not written for the port and the key that gpupool assigns.
func (k Kind) PrepareCall(c Command, s Setup) (Command, error) {
	if FindContainer(c.Args) == nil {
		c.Args = withAddress(c.Args, "127.0.0.1")
	}
	return k.Prepare(c, s)
}

// withAddress replaces the address and the key in the command of a known engine.
func withAddress(command []string, host string) []string {
	return append(withoutOptions(command, "--host", "--port", "--api-key"), "--host", host, "--port", "$PORT")
}

// withoutOptions removes options that take one value.
func withoutOptions(command []string, names ...string) (kept []string) {
	for i := 0; i < len(command); i++ {
		name, _, joined := strings.Cut(command[i], "=")
		if !slices.Contains(names, strings.ReplaceAll(name, "_", "-")) {
			kept = append(kept, command[i])
		} else if !joined && !isOption(first(command[i+1:])) {
			i++
		}
	}
	return kept
}

// NeedsNoGPU reports whether a command keeps its engine off all GPUs.
func (k Kind) NeedsNoGPU(command, env []string) bool {
	layers := k.Options(command, env).GPULayers
	_, env = k.Unwrap(command, env)
	return layers != nil && *layers == 0 || slices.Contains(env, "CUDA_VISIBLE_DEVICES=") || program.Getenv(env, "CUDA_VISIBLE_DEVICES") == "-1"
}
