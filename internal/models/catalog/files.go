package catalog

import (
	"maps"
	"slices"

	"github.com/gpupool/gpupool/internal/models/engine"
)

// Stamps has a digest of each file or directory of weights that a model's definition names, by its path.
type Stamps map[string]string

// ChangedIn lists the paths that differ. One that cannot be seen now, or was not seen before, is not known to.
func (before Stamps) ChangedIn(now Stamps) []string {
	return slices.DeleteFunc(slices.Sorted(maps.Keys(before)), func(path string) bool { return now[path] == "" || now[path] == before[path] })
}

// Captured is what a revision keeps of its files. The JSON keys are persisted.
type Captured struct {
	Stamps Stamps `json:"stamps,omitzero"` // nil until its files have been looked at
	// Texts has its script and configuration files. Their contents are encrypted, because scripts export secrets.
	Texts []engine.Text `json:"texts,omitempty"`
	// Traced is its command, marked with the engine that its script ends in; see package wrapper.
	Traced []string `json:"traced,omitempty"`
}

// AdoptFiles adds the files that could not be seen when a revision was made, and reports whether there were any.
func (def *Definition) AdoptFiles(now Definition) bool {
	if now.Stamps == nil || len(def.Stamps.ChangedIn(now.Stamps)) > 0 {
		return false
	}
	before := def.Stamps
	def.Stamps = maps.Clone(now.Stamps)
	maps.Copy(def.Stamps, before)
	if def.Texts == nil {
		def.Texts = now.Texts
	}
	return before == nil || len(def.Stamps) > len(before)
}

// filesID returns Files for a candidate. It is that of an earlier revision with the same command and files, whose
// engines may then stay.
func (def *Definition) filesID(h History) string {
	edited := false
	for _, r := range slices.Backward(h) {
		old := r.Definition
		saysSame := old.Source == def.Source && slices.Equal(old.Said().Command, def.Said().Command)
		switch {
		case !saysSame && !slices.Equal(old.WithCommand().Command, def.WithCommand().Command):
		case len(old.Stamps.ChangedIn(def.Stamps)) > 0:
			edited = true
		case !edited || maps.Equal(old.Stamps, def.Stamps):
			return old.Files
		}
	}
	return Digest(def.Stamps)
}

// EditedTexts lists the kept files that are different now, or is nil.
func (c *Captured) EditedTexts(now Stamps) (paths []string) {
	for _, t := range c.Texts {
		if slices.Contains(c.Stamps.ChangedIn(now), t.Path) {
			paths = append(paths, t.Path)
		}
	}
	return paths
}
