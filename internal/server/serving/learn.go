package serving

import (
	"context"
	"fmt"
	"strings"

	"github.com/gpupool/gpupool/internal/models/endpoint"
)

// learned is the stored form of the memory figures that a model's engines have reported.
type learned struct {
	endpoint.LearnedMemory
	For string `json:"for"` // a digest of the command and the other settings for which they are valid
}

// memoryUpdate is a pending update of one model's figures.
type memoryUpdate struct {
	model string
	learned
}

// with returns the lesson as corrected by a newer one. Measurements vary a little from wake to wake,
// which is not worth a record in the journal.
func (l learned) with(next learned) learned {
	if l.For != next.For {
		l = learned{For: next.For}
	}
	if change := next.MeasuredMiB - l.MeasuredMiB; next.MeasuredMiB > 0 && max(change, -change) > l.MeasuredMiB/20 {
		l.MeasuredMiB = next.MeasuredMiB
	}
	// Load moves all the time, so only a rise by a quarter or a fall by half is stored.
	const fewTokens = 8 << 10
	if next.BusyTokens > l.BusyTokens*5/4+fewTokens || next.BusyTokens < l.BusyTokens/2-fewTokens {
		l.BusyTokens = next.BusyTokens
	}
	l.MinKVMiB = max(l.MinKVMiB, next.MinKVMiB)
	l.MaxKVMiB = next.MaxKVMiB
	l.TooSmallMiB = max(l.TooSmallMiB, next.TooSmallMiB)
	if next.TooSmallMiB > 0 { // A smaller KV cache did not help, and a larger GPU needs none.
		l.MaxKVMiB = 0
	}
	return l
}

// applyLearned applies the stored figures if they match the model's current command, and sets its Learn callback.
func (s *Serving) applyLearned(d *described) {
	known := learned{For: digest(d.Engine, d.Command, d.Env, d.Dir, d.Class.Image, d.stored.GPUs, d.LoRA.Rank)}
	if l := d.stored.Learned; l != nil && l.For == known.For {
		known = *l
	}
	d.lesson = known.LearnedMemory
	d.Learn = func(l endpoint.LearnedMemory) {
		if next := (learned{l, known.For}); known.with(next) != known {
			select {
			case s.lessons <- memoryUpdate{d.Name, next}:
			default: // The engine's next report repeats it.
			}
		}
	}
}

// storeLesson writes a lesson into its model's record.
func (s *Serving) storeLesson(ctx context.Context, l memoryUpdate) {
	s.changing.Lock()
	defer s.changing.Unlock()
	old := named(s.all(), l.model)
	if old == nil {
		return
	}
	k, before := *old, learned{}
	if old.Learned != nil {
		before = *old.Learned
	}
	k.Learned = new(before.with(l.learned))
	if *k.Learned != before {
		if err := s.save(ctx, k); err != nil && ctx.Err() == nil {
			s.Log.Warn("cannot store what was learned about a model's memory", "model", k.Name, "err", err)
		}
	}
}

// lessonText formats the learned figures for users, or returns "" if there are none.
func lessonText(l endpoint.LearnedMemory) string {
	var parts []string
	for _, part := range []struct {
		mib    int64
		format string
	}{
		{l.MeasuredMiB, "it takes %s beside the KV cache that gpupool sets"}, {l.MinKVMiB, "it needs a KV cache of %s"},
		{l.MaxKVMiB, "it has room for a KV cache of at most %s"}, {l.TooSmallMiB, "%s of GPU memory is too little"},
	} {
		if part.mib > 0 {
			parts = append(parts, fmt.Sprintf(part.format, gib(part.mib)))
		}
	}
	if len(parts) == 0 {
		return ""
	}
	return " Learned from its engine: " + strings.Join(parts, "; ") + "."
}
