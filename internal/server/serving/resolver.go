package serving

import (
	"bytes"
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"maps"
	"slices"
	"strings"
	"sync"
	"time"

	"github.com/gpupool/gpupool/internal/fsutil"
	"github.com/gpupool/gpupool/internal/models/catalog"
	"github.com/gpupool/gpupool/internal/models/cost"
	"github.com/gpupool/gpupool/internal/models/engine"
	"github.com/gpupool/gpupool/internal/models/revision"
)

// resolver derives from a stored model what the endpoint needs, such as its memory, and checks that it can be served. It
// caches the results, so that changing one model does not reprocess the others. The values that it returns are immutable.
type resolver struct {
	*Options
	pool          *workerPool
	keys          keyCipher
	files         *fileReader
	pastRequests  func(model string) int64
	captureSlots  chan struct{} // semaphore
	memoryUpdates chan memoryUpdate
	prober        fsutil.Prober
	secretsDisk   fsutil.Guard

	mu       sync.Mutex
	resolved map[string]*cacheEntry
	pass     int // counts the calls of resolveAll
}

// cacheEntry is a resolved model, with the inputs that it was derived from.
type cacheEntry struct {
	pass    int // the last pass that included it
	raw     json.RawMessage
	base    *resolvedModel // the base model, if this is a LoRA adapter
	partial *resolvedModel // the result of resolver.resolve
	err     error

	// sized extends partial with the parts that depend on other models and on the pool. The fields after it are the
	// inputs that it was computed from.
	sized         *resolvedModel
	sizedBase     *resolvedModel
	triesAdapters bool
	lora          engine.LoRA
	fleet         string // fingerprint of the pools' GPU models
}

// resolveAll resolves the usable models, and returns an error for each of the others. It does not wait for
// files, and it leaves out selectors.
//
// A LoRA adapter depends on its base model, and the base model's memory depends on its adapters. So there are two
// stages, each of which is cached. The first resolves each model's definition (cacheEntry.partial), and collects the
// LoRA settings that each base model needs. The second sizes each model for those settings and the pool's GPUs
// (cacheEntry.sized).
func (rs *resolver) resolveAll(all []catalog.Model) (models []*resolvedModel, unusable map[string]error) {
	fleet := rs.Loop.FleetFingerprint()
	rs.mu.Lock()
	defer rs.mu.Unlock()
	rs.pass++

	usable, adapters, unusable := rs.resolveDefinitions(all, fleet)
	return rs.sizeModels(usable, adapters, fleet), unusable
}

// adapterNeeds is what its LoRA adapters need of a base model.
type adapterNeeds struct {
	lora          engine.LoRA
	triesAdapters bool
}

// resolveDefinitions is the first stage of resolveAll. Base models come first in usable, and adapters is keyed by their names.
// rs.mu is held.
func (rs *resolver) resolveDefinitions(all []catalog.Model, fleet string) (usable []*cacheEntry, adapters map[string]adapterNeeds, unusable map[string]error) {
	unusable = map[string]error{}
	adapters = map[string]adapterNeeds{}
	usable = make([]*cacheEntry, 0, len(all))
	for _, wantAdapters := range []bool{false, true} { // base models first
		for i := range all {
			def := &all[i]
			if (def.Base != "") != wantAdapters || def.IsSelector() {
				continue
			}
			var base *resolvedModel
			// The base must be among the models of this call, be usable, and not be an adapter itself.
			if b := rs.resolved[def.Base]; b != nil && b.pass == rs.pass && b.err == nil && b.partial.Base == "" {
				base = b.partial
			}
			entry := rs.resolved[def.Name]
			if entry != nil && entry.fleet != fleet && entry.partial != nil && len(entry.partial.Class.Request.Models) > 0 {
				entry = nil // A short name of a kind may stand for other GPUs now.
			}
			entry = rs.refresh(entry, def, base)
			entry.pass = rs.pass
			rs.resolved[def.Name] = entry
			if entry.err != nil {
				unusable[def.Name] = entry.err
				continue
			}
			usable = append(usable, entry)
			if wantAdapters && entry.partial.stored.History.Latest().State != revision.Failed {
				needs := adapters[def.Base]
				needs.triesAdapters = needs.triesAdapters || entry.partial.isNewAdapterOf(base)
				needs.lora = withAdapter(needs.lora, entry.partial, base)
				adapters[def.Base] = needs
			}
		}
	}
	return usable, adapters, unusable
}

// sizeModels is the second stage of resolveAll. A base model must come before its adapters, which need its size. rs.mu is held.
func (rs *resolver) sizeModels(usable []*cacheEntry, adapters map[string]adapterNeeds, fleet string) []*resolvedModel {
	models := make([]*resolvedModel, len(usable))
	hostsByClass := map[string][]string{}
	for i, entry := range usable {
		var base *resolvedModel
		if entry.base != nil {
			base = rs.resolved[entry.base.Name].sized
		}
		needs := adapters[entry.partial.Name]
		lora := needs.lora
		adaptersChanged := entry.lora.Rank != lora.Rank || !slices.Equal(entry.lora.All, lora.All) || entry.triesAdapters != needs.triesAdapters
		if entry.sized == nil || entry.fleet != fleet || rs.pool.hostsChanged(entry.sized, hostsByClass) || entry.sizedBase != base || adaptersChanged {
			partial := *entry.partial
			partial.triesAdapters = needs.triesAdapters
			entry.sized, entry.triesAdapters = rs.sizeForPool(partial, base, lora), partial.triesAdapters
			entry.sizedBase = base
			entry.lora = lora
			entry.fleet = fleet
		}
		models[i] = entry.sized
	}
	return models
}

// prune forgets the models that were removed or refused.
func (rs *resolver) prune(stored []catalog.Model) {
	rs.mu.Lock()
	defer rs.mu.Unlock()
	if len(rs.resolved) > len(stored) {
		maps.DeleteFunc(rs.resolved, func(name string, _ *cacheEntry) bool {
			_, found := slices.BinarySearchFunc(stored, name, func(def catalog.Model, name string) int {
				return strings.Compare(def.Name, name)
			})
			return !found
		})
	}
}

// refresh returns entry if the definition, the base model and the file metadata are unchanged, and otherwise resolves
// the model again.
func (rs *resolver) refresh(entry *cacheEntry, def *catalog.Model, base *resolvedModel) *cacheEntry {
	if entry != nil && def.Raw != nil && bytes.Equal(entry.raw, def.Raw) && entry.base == base {
		// An entry that used no model files cannot go stale.
		if entry.partial == nil || entry.partial.metadataRead == nil {
			return entry
		}
		r := rs.files.current(entry.partial.filesKey)
		// Files are read in the background, and the result is errReading until that is done. The entry is stale if a
		// newer read has replaced the one that it used, or if that read was pending then and has finished since.
		if r == entry.partial.metadataRead &&
			(!errors.Is(entry.partial.files.err, errReading) || errors.Is(r.result().err, errReading)) {
			return entry
		}
	}
	entry = &cacheEntry{raw: def.Raw, base: base}
	entry.partial, entry.err = rs.resolve(def.Served(), base)
	return entry
}

// withAdapter extends a base model's LoRA settings to cover one more adapter.
func withAdapter(lora engine.LoRA, adapter, base *resolvedModel) engine.LoRA {
	rank := adapter.files.Adapter.Rank
	if errors.Is(adapter.files.err, errReading) { // Until its files are read, do not raise the rank or load it at engine start.
		rank = 1
	} else if base.kind.LoRAFixedAtStart { // The engine must be given all its adapters when it starts.
		lora.All = append(lora.All, adapter.AsAdapter())
	}
	// Allow at least rank 32, because raising the rank later restarts the engines. An unknown rank counts as 64.
	lora.Slots = cost.AdapterSlots
	lora.Rank = max(lora.Rank, 32, engine.RoundRank(cmp.Or(rank, 64)))
	return lora
}

// awaitFiles waits briefly at start-up for the models' file metadata. Serving a model before its size and its adapters'
// ranks are known could restart its running engines.
func (rs *resolver) awaitFiles(ctx context.Context, stored []catalog.Model) {
	ctx, cancel := context.WithTimeout(ctx, 2*time.Second)
	defer cancel()
	models, _ := rs.resolveAll(stored)
	for _, d := range models {
		// metadataRead is the background read of the model's files. It is nil if this server cannot read them.
		if d.metadataRead != nil && !d.metadataRead.wait(ctx) {
			return
		}
	}
}
