package serving

import (
	"fmt"
	"slices"
	"strings"
)

// clientFlagWarnings finds the options of a command that were meant for its former clients.
func (rm *resolvedModel) clientFlagWarnings(all []*resolvedModel) (warnings []string) {
	advise := func(inFile, flags string) string {
		if rm.stored.FromConfig {
			return inFile + " in the configuration file"
		}
		return "run gpupool models set " + quoteName(rm.Name) + flags
	}
	if option := rm.kind.OwnKeyOption(rm.Command); option != "" {
		warnings = append(warnings, "with its own --api-key, its engine refuses the requests that gpupool forwards: "+
			advise("remove that flag", " --unset "+strings.TrimLeft(option, "-"))+
			", and give its clients keys from gpupool tokens create --role inference")
	}
	unknown := slices.DeleteFunc(rm.kind.ServedNames(rm.Command), func(name string) bool {
		hasName := func(m *resolvedModel) bool { return m.Name == name || slices.Contains(m.Aliases, name) }
		return name == rm.UpstreamName || slices.ContainsFunc(all, hasName) // The advice would take another model's alias.
	})
	if len(unknown) > 0 {
		var flags strings.Builder
		for _, alias := range slices.Concat(rm.Aliases, unknown) { // The flags replace the list.
			flags.WriteString(" --alias " + quoteName(alias))
		}
		warnings = append(warnings, fmt.Sprintf("clients that ask for its --served-model-name (%s) get 404. If they should reach it, %s",
			strings.Join(unknown, ", "), advise("add that to its aliases", flags.String())))
	}
	return warnings
}

// quoteName makes a model's name one word of a shell.
func quoteName(name string) string {
	if !strings.ContainsAny(name, " \t'\"\\`$&|;<>()*?[]{}#~!") {
		return name
	}
	return "'" + strings.ReplaceAll(name, "'", `'\''`) + "'"
}
