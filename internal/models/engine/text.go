package engine

import (
	"path/filepath"
	"slices"
	"strings"
)

// Text is a script or a configuration file, as it was when its revision was made.
type Text struct {
	Word     string `json:"word"` // how the command names it
	Path     string `json:"path"` // on the host
	Content  []byte `json:"content"`
	IsScript bool   `json:"script,omitempty"`
}

// ConfigFiles lists the values of the options that may name a configuration file or a template, without their contents.
func ConfigFiles(command []string, dir string) (files []Text) {
	_, command = ScriptCall(command)
	container := FindContainer(command)
	if container != nil {
		command = append([]string{container.Image}, container.args...)
	}
	for _, o := range parseFlags(command, func(string) bool { return false }).options {
		word := first(o.values)
		path := word
		if container != nil {
			path = container.translate(word, inContainer)
		}
		if path != "" && !filepath.IsAbs(path) {
			path = filepath.Join(dir, path)
		}
		if containsAny(o.name, "config", "template") && filepath.IsAbs(path) {
			files = append(files, Text{Word: word, Path: path})
		}
	}
	return files
}

// ReplaceValue replaces a word of a command, also where it is joined to its option.
func ReplaceValue(command []string, old, next string) []string {
	command = slices.Clone(command)
	for i, word := range command {
		if word == old || isOption(word) && strings.HasSuffix(word, "="+old) {
			command[i] = strings.TrimSuffix(word, old) + next
		}
	}
	return command
}

// WithoutScriptCall returns a command as its owner gave it, without the mark of WithScriptCall.
func WithoutScriptCall(command []string) []string {
	if call, _ := ScriptCall(command); call != "" {
		return command[2:]
	}
	return command
}
