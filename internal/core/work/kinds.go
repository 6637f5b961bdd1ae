package work

import (
	"slices"
	"strings"
	"unicode"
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

// IsKind reports whether a kind in a rule stands for a model's key. It may be a family's name or a short name, or several
// that are separated by "|". Unlike Kinds it does not ask what a pool has, so new hardware cannot change its answer.
func IsKind(kind, key string) bool {
	for name := range strings.SplitSeq(kind, "|") {
		if name != "" && (MatchesModel(name, key) || isShortFor(name, key)) {
			return true
		}
	}
	return false
}

// isShortFor reports whether a name is made of consecutive whole words of a model's key, whatever their case and separators.
// So "rtx4090" is short for GeForce-RTX-4090-24GB, but "A10" is not for A100-80GB. It allocates nothing, because time
// limits and quotas ask it in every scheduling cycle.
func isShortFor(name, key string) bool {
	for start := range len(key) {
		if (start == 0 || isSeparator(key[start-1])) && !isSeparator(key[start]) && beginsWithWords(key[start:], name) {
			return true
		}
	}
	return false
}

// beginsWithWords reports whether name spells the first words of key.
func beginsWithWords(key, name string) bool {
	at := 0
	for i := range len(name) {
		if isSeparator(name[i]) {
			continue
		}
		for at < len(key) && isSeparator(key[at]) {
			at++
		}
		if at == len(key) || unicode.ToLower(rune(key[at])) != unicode.ToLower(rune(name[i])) {
			return false
		}
		at++
	}
	return at > 0 && (at == len(key) || isSeparator(key[at]))
}

func isSeparator(c byte) bool { return c == '-' || c == '_' || c == ' ' }
