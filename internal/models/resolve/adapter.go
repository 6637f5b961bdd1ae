package resolve

import (
	"cmp"
	"slices"
	"strings"

	"github.com/gpupool/gpupool/internal/core/work"
	"github.com/gpupool/gpupool/internal/models/catalog"
	"github.com/gpupool/gpupool/internal/models/cost"
	"github.com/gpupool/gpupool/internal/models/engine"
	"github.com/gpupool/gpupool/internal/models/revision"
)

// Adapters is what its LoRA adapters need of a base model.
type Adapters struct {
	LoRA   engine.LoRA
	HasNew bool // one of them is untried, and needs more than the engines have started with
}

// With adds the needs of an adapter. One that has failed has none.
func (a Adapters) With(adapter, base *Model) Adapters {
	if adapter.Stored.History.Latest().State == revision.Failed {
		return a
	}
	return Adapters{loraWith(a.LoRA, adapter, base), a.HasNew || adapter.IsNewAdapterOf(base)}
}

// loraWith extends a base model's LoRA settings to cover one more adapter.
func loraWith(lora engine.LoRA, adapter, base *Model) engine.LoRA {
	rank := adapter.Files.Adapter.Rank
	if adapter.Files.IsPending() { // Until its files are read, do not raise the rank or load it at engine start.
		rank = 1
	} else if base.EngineKind.LoRAFixedAtStart { // The engine must be given all its adapters when it starts.
		lora.All = append(lora.All, adapter.AsAdapter())
	}
	// Allow at least rank 32, because raising the rank later restarts the engines. An unknown rank counts as 64.
	lora.Slots = cost.AdapterSlots
	lora.Rank = max(lora.Rank, 32, engine.RoundRank(cmp.Or(rank, 64)))
	return lora
}

// IsNewAdapterOf reports whether rm is an untried adapter for which the engines of base must start differently.
func (rm *Model) IsNewAdapterOf(base *Model) bool {
	if rm.Base != base.Name || rm.Stored.History.Latest().State != revision.Untried {
		return false
	}
	needs, has := loraWith(engine.LoRA{}, rm, base), base.Stored.StartedLoRA
	return needs.Rank > has.Rank || needs.All != nil && !slices.Contains(has.All, rm.AsAdapter())
}

// resolveAdapter fills in a LoRA adapter, which runs in the engines of its base model.
func (rm *Model) resolveAdapter(in Inputs) error {
	def, base := &rm.Stored, in.Base
	switch {
	case base == nil:
		return work.NotFoundf("adapter %s needs the base model %q, and there is no model of that name with an engine: add it first",
			def.Name, def.Base)
	case !base.EngineKind.SupportsLoRA:
		supported := engine.NamesWhere(func(k engine.Kind) bool { return k.SupportsLoRA })
		return work.Invalidf("adapter %s needs an engine that loads LoRA adapters (%s or %s), and %s has engine %s",
			def.Name, strings.Join(supported[:len(supported)-1], ", "), supported[len(supported)-1], base.Name, base.Engine)
	}
	rm.readFiles(in, base)
	if err := rm.Files.FatalErr(); err != nil && base.EngineKind.LoRAFixedAtStart {
		return work.Invalidf("adapter %s: %s", def.Name, err) // It would keep the base from starting.
	}

	// The adapter's name inside the engine must not be guessable by other tenants, and changes when the adapter is
	// added again.
	rm.AdapterID = "adapter-" + catalog.Digest(def.Key, def.Revision)
	if def.History.Latest().State == revision.Failed { // Every client sees this, so it must not quote the engine.
		rm.UnreadyReason = "its base model does not start with it: gpupool models show says why"
	}
	if base.Unprepared {
		rm.Unprepared, rm.UnreadyReason = true, base.UnreadyReason
	}
	rm.Engine, rm.TTFTLimit, rm.ITLLimit = base.Engine, base.TTFTLimit, base.ITLLimit
	rm.Scheduling.Workers, rm.Scheduling.Class = base.Scheduling.Workers, base.Scheduling.Class
	rm.ContextLength = cmp.Or(def.ContextLength, base.ContextLength)
	rm.ListedKind, rm.ListedContext = base.ListedKind, shorterContext(def.ContextLength, base.ListedContext)
	if len(rm.Tenants) == 0 {
		rm.Tenants = base.Tenants
	}
	rm.resolvePrevious(in)
	return nil
}
