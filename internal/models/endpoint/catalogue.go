package endpoint

import (
	"cmp"
	"slices"
	"strings"

	"github.com/gpupool/gpupool/internal/input"
)

// Catalogue is an immutable set of models.
type Catalogue struct {
	All  []*Model // by name
	find map[string]*Model
}

// newCatalogue keeps the slice.
func newCatalogue(all []Model) *Catalogue {
	c := &Catalogue{find: make(map[string]*Model, len(all))}
	for i := range all {
		c.All = append(c.All, &all[i])
	}
	slices.SortFunc(c.All, func(a, b *Model) int { return cmp.Compare(a.Name, b.Name) })
	for _, m := range c.All {
		for _, alias := range m.Aliases {
			c.find[alias] = m
		}
	}
	for _, m := range c.All { // A name wins over another model's alias.
		c.find[m.Name] = m
	}
	return c
}

// Known reports whether the models have been loaded yet.
func (c *Catalogue) Known() bool { return c.find != nil }

// Find returns the model with a name or alias if the tenant may use it, or nil.
func (c *Catalogue) Find(name, tenant string) *Model {
	if m := c.find[name]; m != nil && m.For(tenant) {
		return m
	}
	return nil
}

// Near suggests the names most like an unknown one, among those that the tenant may use.
func (c *Catalogue) Near(name, tenant string) (near []string) {
	type found struct {
		name string
		far  int
	}
	var all []found
	lower := strings.ToLower(name)
	for known, m := range c.find { // order: sorted below
		if !m.For(tenant) {
			continue
		}
		far := input.EditDistance(lower, strings.ToLower(known))
		if is := strings.ToLower(known); strings.Contains(is, lower) || strings.Contains(lower, is) {
			far = min(far, 2)
		}
		if far <= max(3, len(name)/3) {
			all = append(all, found{known, far})
		}
	}
	slices.SortFunc(all, func(a, b found) int { return cmp.Or(a.far-b.far, cmp.Compare(a.name, b.name)) })
	for _, x := range all[:min(3, len(all))] {
		near = append(near, x.name)
	}
	return near
}
