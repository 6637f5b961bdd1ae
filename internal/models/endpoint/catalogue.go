package endpoint

import (
	"cmp"
	"maps"
	"slices"
	"strings"

	"github.com/agnivade/levenshtein"

	"github.com/gpupool/gpupool/internal/models/remote"
	"github.com/gpupool/gpupool/internal/models/resolve"
)

// Catalogue is an immutable set of models.
type Catalogue struct {
	All           []*resolve.Model // sorted by name
	byNameOrAlias map[string]*resolve.Model
	remotes       map[string]*remote.Remote // by name
}

func newCatalogue(all []*resolve.Model) *Catalogue {
	c := &Catalogue{All: slices.Clone(all), byNameOrAlias: make(map[string]*resolve.Model, len(all))}
	slices.SortFunc(c.All, func(a, b *resolve.Model) int { return cmp.Compare(a.Name, b.Name) })
	for _, m := range c.All {
		for _, alias := range m.Aliases {
			c.byNameOrAlias[alias] = m
		}
	}
	for _, m := range c.All { // A name wins over another model's alias.
		c.byNameOrAlias[m.Name] = m
	}
	return c
}

// Allows reports whether a tenant may use a model, and for a selector also one of its targets. The tenant "" may use all.
func (c *Catalogue) Allows(m *resolve.Model, tenant string) bool {
	return m.AllowsTenant(tenant) && (tenant == "" || !m.IsSelector() || c.FirstTarget(m, tenant).Model != nil)
}

// IsLoaded reports whether the model definitions are known yet. It says nothing about weights on GPUs.
func (c *Catalogue) IsLoaded() bool { return c.byNameOrAlias != nil }

// Find returns the model with a name or alias if the tenant may use it, or nil.
func (c *Catalogue) Find(name, tenant string) *resolve.Model {
	if m := c.byNameOrAlias[name]; m != nil && c.Allows(m, tenant) {
		return m
	}
	return nil
}

// FindTarget is Find for the target of a selector, which is never another selector.
func (c *Catalogue) FindTarget(name, tenant string) *resolve.Model {
	if m := c.byNameOrAlias[name]; m != nil && !m.IsSelector() && m.AllowsTenant(tenant) {
		return m
	}
	return nil
}

// FirstTarget returns the best of a selector's targets that the tenant may use, or the zero value.
func (c *Catalogue) FirstTarget(selector *resolve.Model, tenant string) Target {
	return (&Selection{Selector: selector, Tenant: tenant}).FirstTarget(c)
}

// SimilarNames suggests the names most like an unknown one, among those that the tenant may use.
func (c *Catalogue) SimilarNames(name, tenant string) []string {
	distances := map[string]int{}
	lower := strings.ToLower(name)
	for known, m := range c.byNameOrAlias { // map order is irrelevant: sorted below
		if !c.Allows(m, tenant) {
			continue
		}
		distance := levenshtein.ComputeDistance(lower, strings.ToLower(known))
		if knownLower := strings.ToLower(known); strings.Contains(knownLower, lower) || strings.Contains(lower, knownLower) {
			distance = min(distance, 2) // A substring always counts as a close match.
		}
		if distance <= max(3, len(name)/3) {
			distances[known] = distance
		}
	}
	names := slices.SortedFunc(maps.Keys(distances), func(a, b string) int { return cmp.Or(distances[a]-distances[b], cmp.Compare(a, b)) })
	return names[:min(3, len(names))]
}
