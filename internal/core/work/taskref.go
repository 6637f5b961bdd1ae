package work

import (
	"strings"
	"unicode"
)

// AllIndices stands for a whole array in the result of SplitTaskRef.
const AllIndices = "*"

// SplitTaskRef splits a reference to tasks of an array into the array's ID and the indices. It takes the forms that
// gpupool prints, 12[3] and 12[0-39], and those of the Slurm commands, 12_3 and 12_[0-39]. Any other text is returned as
// id. Every command parses IDs with it, so that each accepts what the others print.
func SplitTaskRef(s string) (id, indices string) {
	rest := strings.TrimLeft(s, "0123456789")
	id = s[:len(s)-len(rest)]
	indices, hasSeparator := strings.CutPrefix(rest, "_")
	if strings.HasPrefix(indices, "[") && strings.HasSuffix(indices, "]") {
		indices, hasSeparator = indices[1:len(indices)-1], true
	}
	switch isName := id == "" || strings.ContainsFunc(indices, unicode.IsLetter); {
	case isName || !hasSeparator || indices == "":
		return s, ""
	case strings.HasSuffix(indices, "…"): // A table has shortened the indices of a whole array.
		return id, AllIndices
	}
	return id, indices
}
