package engine

import (
	"cmp"
	"errors"
	"slices"
	"strings"
)

// This file changes one thing in a command that a user wrote, and leaves the rest as it is.

// synonyms maps short and older spellings of common options to one name, as in the engines' --help.
var synonyms = map[string]string{
	"-c": "--ctx-size", "-ngl": "--gpu-layers", "--n-gpu-layers": "--gpu-layers", "-np": "--parallel", "-m": "--model", "-t": "--threads",
	"-b": "--batch-size", "-ub": "--ubatch-size", "-fa": "--flash-attn", "-ctk": "--cache-type-k", "-ctv": "--cache-type-v",
	"-ts": "--tensor-split", "-tp": "--tensor-parallel-size", "--tp": "--tensor-parallel-size", "--tp-size": "--tensor-parallel-size",
	"-pp": "--pipeline-parallel-size", "-dp": "--data-parallel-size", "-q": "--quantization",
}

// optionName is the same for the spellings of an option, and for its negation.
func (k Kind) optionName(word string) string {
	name, _, _ := strings.Cut(word, "=")
	name = strings.Replace(strings.ReplaceAll(name, "_", "-"), "--no-", "--", 1)
	if k.IsKnown() {
		return cmp.Or(synonyms[name], name)
	}
	return name
}

// MergeFlags replaces the options in args that given names, in their places, and appends the others.
func (k Kind) MergeFlags(args, given []string) (merged []string) {
	byName, name := map[string][]string{}, ""
	var names []string
	for _, word := range given {
		if isOption(word) {
			name = k.optionName(word)
			names = append(names, name)
		}
		byName[name] = append(byName[name], word)
	}
	model := k.Options(append([]string{k.Program, "serve"}, args...), nil).Source
	for i := 0; i < len(args); i++ {
		name := k.optionName(args[i])
		if !isOption(args[i]) || !slices.Contains(names, name) {
			merged = append(merged, args[i])
			continue
		}
		takesValue := len(byName[name]) != 1 || strings.Contains(byName[name][0], "=")
		merged, byName[name] = append(merged, byName[name]...), nil
		// Its values end at the next option, or at a model that is given by position.
		for at := i; takesValue && !strings.Contains(args[at], "=") && i+1 < len(args) && !isOption(args[i+1]); i++ {
			if i > at && (args[i+1] == model || !k.IsKnown()) {
				break
			}
		}
	}
	for _, name := range names {
		merged, byName[name] = append(merged, byName[name]...), nil
	}
	return merged
}

// splitFlags returns each option with its values. It leaves out the words before the first.
func splitFlags(args []string) (flags [][]string) {
	for _, word := range args {
		if isOption(word) {
			flags = append(flags, nil)
		}
		if last := len(flags) - 1; last >= 0 {
			flags[last] = append(flags[last], word)
		}
	}
	return flags
}

// SubtractFlags returns the options of args, with their values, that other lacks or gives other values.
func SubtractFlags(args, other []string) (rest []string) {
	others := splitFlags(other)
	for _, words := range splitFlags(args) {
		if !slices.ContainsFunc(others, func(o []string) bool { return slices.Equal(o, words) }) {
			rest = append(rest, words...)
		}
	}
	return rest
}

// FlagsNamedIn returns the options of args, with their values, that a text such as an engine's error mentions.
func (k Kind) FlagsNamedIn(args []string, text string) (named []string) {
	mentioned := map[string]bool{}
	for word := range strings.FieldsFuncSeq(text, func(r rune) bool { return strings.ContainsRune(" \t\n:;,/()'\"`", r) }) {
		mentioned[k.optionName(strings.TrimRight(word, "."))] = true
	}
	for _, words := range splitFlags(args) {
		if mentioned[k.optionName(words[0])] {
			named = append(named, words...)
		}
	}
	return named
}

// WithFlags is MergeFlags for a whole command. The options of a launcher or of docker run are not the engine's.
func (k Kind) WithFlags(command, given []string) ([]string, error) {
	start, err := k.flagsStart(command)
	if err != nil {
		return nil, err
	}
	return slices.Concat(command[:start], k.MergeFlags(command[start:], given)), nil
}

// flagsStart returns where the engine's own arguments begin in a whole command.
func (k Kind) flagsStart(command []string) (int, error) {
	start, c := 1, FindContainer(command)
	call, _ := ScriptCall(command)
	if call != "" || len(command) == 0 || IsScript(command) ||
		c != nil && (c.Image == "" || IsScript(slices.Concat(c.run.last("--entrypoint"), c.args))) {
		return 0, errors.New("its engine's flags are inside a script: edit that and run gpupool models restart, or give the whole command")
	}
	if c != nil {
		start = len(command) - len(c.args)
	}
	start += findProgram(command[start:], k.isProgram) + 1
	if first(command[start:]) == "serve" {
		start++
	}
	return start, nil
}

// dockerRunLine returns the container of a command that is itself a docker run line, and the index of its image.
func dockerRunLine(command []string) (*Container, int) {
	c := FindContainer(command)
	if call, _ := ScriptCall(command); call != "" || c == nil || c.Image == "" {
		return nil, 0
	}
	return c, len(command) - len(c.args) - 1
}

// WithImage returns a docker run line with another image, or nil for any other command.
func WithImage(command []string, image string) []string {
	c, at := dockerRunLine(command)
	if c == nil {
		return nil
	}
	return slices.Replace(slices.Clone(command), at, at+1, image)
}

// WithContainerWeights returns a docker run line with other weights, or nil for any other command. volumesOf gives the
// directories to mount for a path that the line's mounts do not cover.
func (k Kind) WithContainerWeights(command []string, path string, volumesOf func(string) []string) []string {
	c, at := dockerRunLine(command)
	if c == nil {
		return nil
	}
	inside, _, launcher := c.engineCommand(k)
	old := k.Options(inside, nil).Source
	if old == "" || launcher != nil {
		return nil
	}
	mount := func(dir string) string { return dir + ":" + dir + ":ro" }
	run, args := slices.Clone(command[:at]), ReplaceValue(c.args, old, c.PathInside(path))
	if c.translate(path, onHost) == "" {
		oldDir := volumesOf(old)[0]
		stillUsed := slices.ContainsFunc(args, func(word string) bool { return strings.Contains(word, oldDir+"/") })
		// The other directories stay, because a draft model may share them.
		if i := slices.Index(run, mount(oldDir)); i > 0 && !stillUsed {
			run = slices.Delete(run, i-1, i+1)
		}
		for _, dir := range volumesOf(path) {
			if !slices.Contains(run, mount(dir)) {
				run = append(run, "-v", mount(dir))
			}
		}
	}
	return slices.Concat(run, []string{c.Image}, args)
}

// WithoutFlag removes an option, with its values, from a command or a list of flags. name may lack its dashes. It reports
// whether there was one.
func (k Kind) WithoutFlag(command []string, name string) (_ []string, found bool) {
	start := 0
	if len(command) > 0 && !isOption(command[0]) {
		var err error
		if start, err = k.flagsStart(command); err != nil {
			return command, false
		}
	}
	bare := strings.TrimLeft(name, "-")
	isNamed := func(word string) bool {
		return isOption(word) && (k.optionName(word) == k.optionName("--"+bare) || k.optionName(word) == k.optionName("-"+bare))
	}
	model := k.Options(append([]string{k.Program, "serve"}, command[start:]...), nil).Source
	kept, dropsValues := slices.Clone(command[:start]), false
	for _, word := range command[start:] {
		switch {
		case isNamed(word):
			found, dropsValues = true, !strings.Contains(word, "=")
		case isOption(word) || word == model || !dropsValues:
			kept, dropsValues = append(kept, word), false
		}
	}
	return kept, found
}
