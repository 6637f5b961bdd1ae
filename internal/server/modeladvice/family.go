package modeladvice

import (
	"fmt"
	"slices"
	"strings"

	"github.com/gpupool/gpupool/internal/models/resolve"
)

// describeSplitFamily names the variables that alone keep the model from sharing engines with another, or returns "". Of
// several such models, it takes the one that differs least. models add passes on some of its shell's variables, so they
// can differ without anybody's intent.
func describeSplitFamily(rm *resolve.Model, all []*resolve.Model) string {
	var sibling string
	var names []string
	for _, other := range all {
		isSplit := rm.Scheduling.Family != "" && other.Scheduling.Family != "" && other.Scheduling.Family != rm.Scheduling.Family && other.Files.Family == rm.Files.Family
		if !isSplit || rm.FamilyWith(other.Launching.Env, other.Secrets) != other.Scheduling.Family {
			continue
		}
		differing := differingNames(slices.Concat(rm.Launching.Env, rm.Secrets), slices.Concat(other.Launching.Env, other.Secrets))
		if sibling == "" || len(differing) < len(names) {
			sibling, names = other.Name, differing
		}
	}
	switch {
	case sibling == "":
		return ""
	case len(names) == 0:
		return fmt.Sprintf(" It could share warm engines with %s, if both listed their variables in the same order.", sibling)
	}
	return fmt.Sprintf(" It could share warm engines with %s, but their environments differ in %s.", sibling, strings.Join(names, ", "))
}

// differingNames returns the sorted names of the NAME=VALUE entries that only one of two lists has.
func differingNames(a, b []string) (names []string) {
	for _, entry := range slices.Concat(a, b) {
		if !slices.Contains(a, entry) || !slices.Contains(b, entry) {
			name, _, _ := strings.Cut(entry, "=")
			names = append(names, name)
		}
	}
	slices.Sort(names)
	return slices.Compact(names)
}
