package catalog

import (
	"cmp"
	"reflect"

	"github.com/gpupool/gpupool/internal/models/cost"
	"github.com/gpupool/gpupool/internal/models/engine"
	"github.com/gpupool/gpupool/internal/models/worker/protocol"
)

// LearnedMemory holds what was learned from a model's engines. Memory figures are for each GPU. Zero means unknown.
type LearnedMemory struct {
	MeasuredMiB    int64 `json:"measured_mib,omitempty"`  // in use while awake, without the KV cache that gpupool set
	MinKVMiB       int64 `json:"min_kv_mib,omitempty"`    // the engine refused to start with a smaller KV cache
	MaxKVMiB       int64 `json:"max_kv_mib,omitempty"`    // it ran out of memory with a larger KV cache
	OOMDeviceMiB   int64 `json:"too_small_mib,omitempty"` // it ran out of memory on a GPU or slice of this size, whatever was tried
	ContextLimit   int   `json:"context_limit,omitempty"` // see cost.Model
	KVDemandTokens int   `json:"busy_tokens,omitempty"`   // KV cache demand of its requests and their conversation histories

	CannotSleep string `json:"cannot_sleep,omitempty"` // see protocol.Status

	CannotRestOnDisk string `json:"cannot_rest_on_disk,omitempty"` // see protocol.Status
	CopyOnceFailure  string `json:"copy_once_failure,omitempty"`   // likewise

	PauseChecks protocol.PauseChecks `json:"pause_checks,omitempty"`
	Fallbacks   engine.Fallbacks     `json:"fallbacks,omitempty"`

	Route         string `json:"route,omitempty"`          // see protocol.ProbeResult
	ContextTokens int    `json:"context_tokens,omitempty"` // likewise
}

// Learned is the stored form of the memory figures that a model's engines have reported.
type Learned struct {
	LearnedMemory
	SettingsDigest string `json:"for"` // the figures are valid only for this launch ID
}

// Merge returns the figures updated with a newer report. It ignores small changes, because measurements vary slightly
// each time and every update costs a journal record.
func (l Learned) Merge(next Learned) Learned {
	if l.SettingsDigest != next.SettingsDigest {
		l = Learned{SettingsDigest: next.SettingsDigest}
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
	if next.ContextLimit > 0 { // A shorter context may need less.
		l.ContextLimit, l.MinKVMiB = next.ContextLimit, next.MinKVMiB
	}
	l.CannotSleep = cmp.Or(l.CannotSleep, next.CannotSleep)
	l.CannotRestOnDisk = cmp.Or(l.CannotRestOnDisk, next.CannotRestOnDisk)
	l.CopyOnceFailure = cmp.Or(l.CopyOnceFailure, next.CopyOnceFailure)
	for _, c := range next.PauseChecks {
		l.PauseChecks = l.PauseChecks.With(c)
	}
	for _, f := range next.Fallbacks {
		l.Fallbacks = l.Fallbacks.With(f)
	}
	l.Route, l.ContextTokens = cmp.Or(next.Route, l.Route), cmp.Or(next.ContextTokens, l.ContextTokens)
	l.MaxKVMiB = next.MaxKVMiB
	l.OOMDeviceMiB = max(l.OOMDeviceMiB, next.OOMDeviceMiB)
	if next.OOMDeviceMiB > 0 { // The model moves to a larger GPU, where the KV cache needs no cap.
		l.MaxKVMiB = 0
	}
	return l
}

// Equal reports whether two records are the same.
func (l Learned) Equal(x Learned) bool { return reflect.DeepEqual(l, x) }
