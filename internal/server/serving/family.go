package serving

import (
	"fmt"
	"slices"
	"strings"

	"github.com/gpupool/gpupool/internal/models/catalog"
)

// familyWith returns the family that the model would have with this environment and these secrets.
func (rm *resolvedModel) familyWith(env, secrets []string) string {
	shared := rm.Model
	shared.Command, shared.Files = []string{rm.options.EngineSharingKey}, rm.files.Family
	shared.Env, shared.Secrets = env, secrets
	return catalog.Digest(shared.LaunchID(), rm.Parallel, rm.Memory.DeclaredShare, rm.Memory.DeclaredLimitMiB, rm.Texts)
}

// describeSplitFamily names the variables that alone keep the model from sharing engines with another, or returns "". Of
// several such models, it takes the one that differs least. models add passes on some of its shell's variables, so they
// can differ without anybody's intent.
func (rm *resolvedModel) describeSplitFamily(all []*resolvedModel) string {
	var sibling string
	var names []string
	for _, other := range all {
		isSplit := rm.Family != "" && other.Family != "" && other.Family != rm.Family && other.files.Family == rm.files.Family
		if !isSplit || rm.familyWith(other.Env, other.Secrets) != other.Family {
			continue
		}
		differing := differingNames(slices.Concat(rm.Env, rm.Secrets), slices.Concat(other.Env, other.Secrets))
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
