package engine

import (
	"slices"
	"strings"
)

// A command that used to serve clients directly may have options for them. Those clients now talk to gpupool.

// OwnKeyOption returns the name of an option that replaces gpupool's key, as the command abbreviates it, or "".
func (k Kind) OwnKeyOption(command []string) string {
	if call, _ := ScriptCall(command); !k.hasOneKeySource || call != "" || IsScriptOrContainer(command) {
		return "" // gpupool removes the option from a wrapped engine's command.
	}
	isOurs := func(value string) bool { return value == "$VLLM_API_KEY" || value == "${VLLM_API_KEY}" }
	for _, o := range parseFlags(command, k.isProgram).options {
		if o.matches("--api-k|ey") && !slices.ContainsFunc(o.values, isOurs) {
			return o.name
		}
	}
	return ""
}

// ServedNames returns the names that a command's --served-model-name gives its model, except those with a variable.
func (k Kind) ServedNames(command []string) []string {
	if !k.IsKnown() {
		return nil
	}
	args, _ := k.Unwrap(command, nil)
	names := parseFlags(args, k.isProgram).last(servedNameFlag)
	return slices.DeleteFunc(names, func(name string) bool { return name == "" || strings.Contains(name, "$") })
}
