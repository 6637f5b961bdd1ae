package serving

import (
	"cmp"

	"github.com/gpupool/gpupool/internal/models/catalog"
	"github.com/gpupool/gpupool/internal/models/resolve"
)

// A model's memory is first estimated, and then corrected by what its engines report: the memory that they use, the KV
// cache that they need, and the sizes at which they ran out of memory. This file stores those figures in the journal,
// so that they survive a restart of the server.

// memoryUpdate is a pending update of one model's figures.
type memoryUpdate struct {
	model    string
	revision int
	catalog.Learned
}

// queueLearned implements endpoint.Options.OnLearned.
func (s *Serving) queueLearned(m *resolve.Model, reported catalog.LearnedMemory) {
	if lesson, isNew := m.Lesson(reported); isNew {
		select {
		case s.memoryUpdates <- memoryUpdate{m.Name, m.Stored.History.Latest().Number, lesson}:
		default: // The channel is full. The engine's next report repeats the update.
		}
	}
}

// storeLearned merges an update into its model's journal record.
func (s *Serving) storeLearned(update memoryUpdate) {
	s.store.amend(update.model, func(def *catalog.Model) bool {
		return def.AmendRevision(update.revision, func(def *catalog.Definition) bool {
			before := *cmp.Or(def.Learned, &catalog.Learned{})
			def.Learned = new(before.Merge(update.Learned))
			return !def.Learned.Equal(before)
		})
	})
}
