package work

import (
	"slices"
	"strings"
)

// KindsOf returns the GPU models that a request such as "2:A100|4090" names, in a pool that has the models inPool. It is
// nil if the request names none.
func KindsOf(request string, inPool []string) []string {
	_, names, _ := strings.Cut(NormalizeGPUs(request), ":")
	return Kinds(names, inPool)
}

// Kinds resolves names that are separated by "|". Each stands for what it does in ParseGPUs. Only if the pool has none of
// that is it tried as a short name, such as 4090 or RTX.
func Kinds(names string, inPool []string) (keys []string) {
	if names == "" {
		return nil
	}
	for name := range strings.SplitSeq(names, "|") {
		named := modelKeys(name)
		short := slices.DeleteFunc(slices.Clone(inPool), func(key string) bool { return !isShortFor(name, key) })
		if len(short) > 0 && !slices.ContainsFunc(named, func(key string) bool { return slices.Contains(inPool, key) }) {
			named = short
		}
		keys = append(keys, named...)
	}
	return keys
}

// isShortFor reports whether a name is made of consecutive whole words of a model's key, whatever their case and separators.
// So "rtx4090" is short for GeForce-RTX-4090-24GB, but "A10" is not for A100-80GB.
func isShortFor(name, key string) bool {
	words := func(s string) []string {
		return strings.FieldsFunc(strings.ToLower(s), func(r rune) bool { return r == '-' || r == '_' || r == ' ' })
	}
	want, all := strings.Join(words(name), ""), words(key)
	for first := range all {
		for last := first; last < len(all); last++ {
			if strings.Join(all[first:last+1], "") == want {
				return true
			}
		}
	}
	return false
}
