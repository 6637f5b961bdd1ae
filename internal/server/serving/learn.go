package serving

import (
	"cmp"
	"fmt"
	"strings"

	"github.com/gpupool/gpupool/internal/models/cost"
	"github.com/gpupool/gpupool/internal/models/endpoint"
)

// A model's memory is first estimated, and then corrected by what its engines report: the memory that they use, the KV
// cache that they need, and the sizes at which they ran out of memory. This file stores those figures in the journal,
// so that they survive a restart of the server.

// learnedRecord is the stored form of the memory figures that a model's engines have reported.
type learnedRecord struct {
	endpoint.LearnedMemory
	SettingsDigest string `json:"for"` // the figures are valid only for this endpoint.Model.Launch
}

// memoryUpdate is a pending update of one model's figures.
type memoryUpdate struct {
	model    string
	revision int
	learnedRecord
}

// merge returns the figures updated with a newer report. It ignores small changes, because measurements vary slightly
// each time and every update costs a journal record.
func (l learnedRecord) merge(next learnedRecord) learnedRecord {
	if l.SettingsDigest != next.SettingsDigest {
		l = learnedRecord{SettingsDigest: next.SettingsDigest}
	}

	change := next.MeasuredMiB - l.MeasuredMiB
	if next.MeasuredMiB > cost.NoGPUMiB && max(change, -change) > l.MeasuredMiB/20 { // more than 5 % either way
		l.MeasuredMiB = next.MeasuredMiB
	}

	// The load fluctuates constantly, so only a rise by a quarter or a fall by half is stored.
	const slackTokens = 8 << 10
	if next.KVDemandTokens > l.KVDemandTokens*5/4+slackTokens || next.KVDemandTokens < l.KVDemandTokens/2-slackTokens {
		l.KVDemandTokens = next.KVDemandTokens
	}

	// The engine refused to start with less KV cache than MinKVMiB, and ran out of memory with more than MaxKVMiB. On a
	// device of OOMDeviceMiB it ran out of memory whatever its KV cache.
	l.MinKVMiB = max(l.MinKVMiB, next.MinKVMiB)
	l.CannotSleep = cmp.Or(l.CannotSleep, next.CannotSleep)
	l.CannotRestOnDisk = cmp.Or(l.CannotRestOnDisk, next.CannotRestOnDisk)
	l.CopyOnceFailure = cmp.Or(l.CopyOnceFailure, next.CopyOnceFailure)
	l.MaxKVMiB = next.MaxKVMiB
	l.OOMDeviceMiB = max(l.OOMDeviceMiB, next.OOMDeviceMiB)
	if next.OOMDeviceMiB > 0 { // The model moves to a larger GPU, where the KV cache needs no cap.
		l.MaxKVMiB = 0
	}
	return l
}

// applyLearned applies the stored figures if they match the model's current command, and sets the callback that
// queues new figures for storeLearned.
func (s *Serving) applyLearned(model *resolvedModel) {
	known := learnedRecord{SettingsDigest: model.Launch}
	// Releases up to 0.5.0 stored the figures under this digest.
	legacy := digest(model.Engine, model.Command, model.Env, model.Dir, model.Class.Image, model.stored.GPUs, model.LoRA.Rank)
	if l := model.stored.Learned; l != nil && (l.SettingsDigest == model.Launch || l.SettingsDigest == legacy && model.Files == "") {
		known = *l
	}
	model.learnedMemory = known.LearnedMemory
	if known.MeasuredMiB == cost.NoGPUMiB || model.sizing().Estimate(0).Believable(known.MeasuredMiB) == 0 {
		model.learnedMemory.MeasuredMiB = 0 // Releases up to 0.6.0 stored what an engine on the CPU was measured at.
	}
	model.OnMemoryLearned = func(l endpoint.LearnedMemory) {
		if next := (learnedRecord{l, known.SettingsDigest}); known.merge(next) != known {
			select {
			case s.memoryUpdates <- memoryUpdate{model.Name, model.stored.History.Latest().Number, next}:
			default: // The channel is full. The engine's next report repeats the update.
			}
		}
	}
}

// storeLearned merges an update into its model's journal record.
func (s *Serving) storeLearned(update memoryUpdate) {
	s.amend(update.model, func(def *storedModel) bool {
		return def.amendRevision(update.revision, func(def *definition) bool {
			before := *cmp.Or(def.Learned, &learnedRecord{})
			def.Learned = new(before.merge(update.learnedRecord))
			return *def.Learned != before
		})
	})
}

// learnedText formats the learned figures for users, or returns "" if there are none.
func learnedText(l endpoint.LearnedMemory) string {
	var parts []string
	for _, part := range []struct {
		mib    int64
		format string
	}{
		{l.MeasuredMiB, "it takes %s beside the KV cache that gpupool sets"}, {l.MinKVMiB, "it needs a KV cache of %s"},
		{l.MaxKVMiB, "it has room for a KV cache of at most %s"}, {l.OOMDeviceMiB, "%s of GPU memory is too little"},
	} {
		if part.mib > 0 {
			parts = append(parts, fmt.Sprintf(part.format, gib(part.mib)))
		}
	}
	if l.CannotSleep != "" {
		parts = append(parts, "it cannot sleep, and is drained and stopped instead, because "+l.CannotSleep)
	}
	if l.CannotRestOnDisk != "" {
		parts = append(parts, "its weights cannot rest on disk, so it is stopped when host memory is short, because "+l.CannotRestOnDisk)
	}
	if len(parts) == 0 {
		return ""
	}
	return " Learned from its engine: " + strings.Join(parts, "; ") + "."
}
