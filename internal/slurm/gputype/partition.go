package gputype

import (
	"cmp"
	"path"
	"slices"
	"strings"

	"github.com/gpupool/gpupool/client/apitype"
	"github.com/gpupool/gpupool/internal/core/work"
)

// Partition is an entry of slurm.partitions that selects kinds of GPU in a pool that has several.
type Partition struct {
	Name, Pool string
	Models     []string
}

// Partitions are in the order of the configuration.
type Partitions []Partition

// PartitionsOf names each such entry by its first name that is no pattern.
func PartitionsOf(site apitype.SlurmSite) (out Partitions) {
	if len(site.Pools) == 0 {
		return nil
	}
	for _, alias := range site.Partitions {
		pool := cmp.Or(alias.Pool, site.Pools[0])
		nodes := slices.DeleteFunc(InPool(site, pool), func(n apitype.NodeType) bool { return n.GPUs == 0 })
		i := slices.IndexFunc(alias.Names, func(name string) bool {
			isTaken := slices.Contains(site.Pools, name) || slices.ContainsFunc(out, func(p Partition) bool { return p.Name == name })
			return !isTaken && !strings.ContainsAny(name, `*?[\`)
		})
		if models := Models(Select(nodes, alias.Model)); i >= 0 && len(models) > 0 && len(Models(nodes)) > 1 {
			out = append(out, Partition{alias.Names[i], pool, models})
		}
	}
	return out
}

// Covering names the first partition of a pool that has all of some kinds, or returns "".
func (all Partitions) Covering(pool string, kinds []string) string {
	for _, p := range all {
		if p.Pool == pool && len(kinds) > 0 && !slices.ContainsFunc(kinds, func(kind string) bool { return !slices.Contains(p.Models, kind) }) {
			return p.Name
		}
	}
	return ""
}

// FindAlias returns the first entry that has a pattern for a name.
func FindAlias(aliases []apitype.SlurmAlias, name string) (apitype.SlurmAlias, bool) {
	for _, alias := range aliases {
		for _, pattern := range alias.Names {
			if matches, _ := path.Match(strings.ToLower(pattern), strings.ToLower(name)); matches {
				return alias, true
			}
		}
	}
	return apitype.SlurmAlias{}, false
}

// Choice is what some names of partitions select in one pool.
type Choice struct {
	Names  []string
	Pool   string
	Models []string // sorted; nil for the whole pool

	lacks string // the kind that the names ask for, if the pool has none of it
}

// Check refuses a choice of kinds that its pool does not have.
func (c Choice) Check() error {
	if c.lacks == "" {
		return nil
	}
	return work.Errorf(work.CodeImpossible, "slurm.partitions maps %s to %s, which pool %s lacks", strings.Join(c.Names, ","), c.lacks, c.Pool)
}

// Has reports whether a choice includes a GPU model of its pool.
func (c Choice) Has(model string) bool { return c.Models == nil || slices.Contains(c.Models, model) }

// Resolve returns what one name selects. A pool's own name wins over an alias. An alias without a pool is in the first.
func Resolve(site apitype.SlurmSite, name string) (c Choice, known bool) {
	alias, known := FindAlias(site.Partitions, name)
	if slices.Contains(site.Pools, name) || len(site.Pools) == 0 { // Without a list of pools, the server judges the name.
		return Choice{Names: []string{name}, Pool: name}, true
	}
	c = Choice{Names: []string{name}, Pool: cmp.Or(alias.Pool, site.Pools[0])}
	if alias.Model != "" {
		if c.Models = Models(Select(InPool(site, c.Pool), alias.Model)); c.Models == nil {
			c.lacks = alias.Model
		}
	}
	return c, known
}

// Choose resolves a list such as big,small. It returns one choice for each pool, in the order of the list, with all that
// the names select there.
func Choose(site apitype.SlurmSite, list string) (choices []Choice, unknown []string) {
	for _, name := range splitList(list) {
		c, known := Resolve(site, name)
		switch i := slices.IndexFunc(choices, func(earlier Choice) bool { return earlier.Pool == c.Pool }); {
		case !known:
			unknown = append(unknown, name)
		case i < 0:
			choices = append(choices, c)
		default:
			choices[i] = choices[i].union(c)
		}
	}
	return choices, unknown
}

func (c Choice) union(other Choice) Choice {
	names := slices.Concat(c.Names, other.Names)
	switch {
	case other.lacks != "":
	case c.lacks != "":
		c = other
	case c.Models == nil || other.Models == nil:
		c.Models = nil
	default:
		c.Models = slices.Compact(slices.Sorted(slices.Values(slices.Concat(c.Models, other.Models))))
	}
	c.Names = names
	return c
}

func splitList(list string) []string {
	return strings.FieldsFunc(list, func(r rune) bool { return r == ',' })
}

// InPool returns the node types of a pool.
func InPool(site apitype.SlurmSite, pool string) []apitype.NodeType {
	return slices.DeleteFunc(slices.Clone(site.Nodes), func(n apitype.NodeType) bool { return n.Pool != pool })
}
