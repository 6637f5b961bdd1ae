package openai

import (
	"maps"
	"slices"
	"strings"
)

// missingDefaults returns the paths of the default parameters that a JSON body leaves open, sorted.
func missingDefaults(body object, defaults map[string]any) []string {
	if len(defaults) == 0 {
		return nil
	}
	return slices.DeleteFunc(slices.Sorted(maps.Keys(defaults)), func(path string) bool {
		if slices.Contains(maxTokensFields(), path) { // A default under one name could override the client's limit under another.
			return slices.ContainsFunc(maxTokensFields(), body.gives)
		}
		return body.gives(path)
	})
}

// gives reports whether the object has a value other than null at a dotted path, or one that setting the path would
// replace. Any capitalisation counts, because engines written in Go ignore case.
func (o object) gives(path string) bool {
	name, rest, isNested := strings.Cut(path, ".")
	for key, value := range o.fields { // map order is irrelevant: any will do
		if !strings.EqualFold(key, name) || string(value) == "null" {
			continue
		}
		if !isNested || key != name {
			return true
		}
		if child, err := parseObject(value); err != nil || child.gives(rest) {
			return true
		}
	}
	return false
}
