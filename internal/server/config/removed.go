package config

import (
	"fmt"
	"reflect"
)

// isRemoved reports whether a key belongs to an earlier release and has no effect now. Such a key keeps its struct
// field, with the tag "removed", so that old files still load. The field's doc tag names the replacement.
func isRemoved(f reflect.StructField) bool { return f.Tag.Get("removed") != "" }

// removedKeys returns one message for each removed key that the configuration sets.
func (c Config) removedKeys() (warnings []string) {
	_ = walk(&c, "", func(path string, f reflect.StructField, v reflect.Value) error {
		if isRemoved(f) && !v.IsZero() {
			warnings = append(warnings, fmt.Sprintf("%s is no longer used and is ignored. %s", path, f.Tag.Get("doc")))
		}
		return nil
	})
	return warnings
}
