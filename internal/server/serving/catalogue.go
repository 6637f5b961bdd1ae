package serving

import (
	"bytes"
	"cmp"
	"encoding/json"
	"errors"
	"maps"
	"slices"
	"strings"
	"sync"

	"github.com/gpupool/gpupool/internal/models/cost"
	"github.com/gpupool/gpupool/internal/models/engine"
	"github.com/gpupool/gpupool/internal/models/revision"
)

// catalogue caches each model's decoded definition and its resolved form (the properties derived from it, such as its
// memory needs), so that changing one model does not reprocess the others. The values that it returns are immutable.
type catalogue struct {
	mu       sync.Mutex
	stored   []storedModel // sorted by name
	resolved map[string]*cacheEntry
	pass     int // counts the calls of resolveAll
}

// cacheEntry is a resolved model, with the inputs that it was derived from.
type cacheEntry struct {
	pass    int // the last pass that included it
	raw     json.RawMessage
	base    *resolvedModel // the base model, if this is a LoRA adapter
	partial *resolvedModel // the result of Serving.resolve
	err     error

	// sized extends partial with the parts that depend on other models and on the pool. The fields after it are the
	// inputs that it was computed from.
	sized         *resolvedModel
	sizedBase     *resolvedModel
	triesAdapters bool
	lora          engine.LoRA
	fleet         string // fingerprint of the pools' GPU models
}

// storedModels reads the stored models. The caller must not modify them.
func (s *Serving) storedModels() []storedModel {
	c := &s.catalogue
	c.mu.Lock()
	defer c.mu.Unlock()
	served := s.Loop.ServedModels()
	same := len(served) == len(c.stored)
	for i := 0; same && i < len(served); i++ {
		same = bytes.Equal(served[i].Model, c.stored[i].raw)
	}
	if same {
		return c.stored
	}
	all := make([]storedModel, 0, len(served))
	// Both lists are sorted by name. Walk them together, and decode only the definitions that have changed.
	old := c.stored
	for _, f := range served {
		for len(old) > 0 && old[0].Name < f.Name {
			old = old[1:]
		}
		if len(old) > 0 && bytes.Equal(old[0].raw, f.Model) {
			all = append(all, old[0])
		} else if def, err := s.decode(f.Model); err == nil {
			all = append(all, def)
		}
	}
	c.stored = slices.Clip(all)
	return c.stored
}

// resolveAll resolves the usable models, and returns an error for each of the others. It does not wait for
// files.
//
// A LoRA adapter depends on its base model, and the base model's memory depends on its adapters. So there are two
// stages, each of which is cached. The first resolves each model's definition (cacheEntry.partial), and collects the
// LoRA settings that each base model needs. The second sizes each model for those settings and the pool's GPUs
// (cacheEntry.sized).
func (s *Serving) resolveAll(all []storedModel) (models []*resolvedModel, unusable map[string]error) {
	c := &s.catalogue
	fleet := s.Loop.FleetFingerprint()
	c.mu.Lock()
	defer c.mu.Unlock()
	c.pass++

	// First stage.
	unusable = map[string]error{}
	loras, triesAdapters := map[string]engine.LoRA{}, map[string]bool{}
	usable := make([]*cacheEntry, 0, len(all))
	for _, wantAdapters := range []bool{false, true} { // base models first
		for i := range all {
			def := &all[i]
			if (def.Base != "") != wantAdapters {
				continue
			}
			var base *resolvedModel
			// The base must be among the models of this call, be usable, and not be an adapter itself.
			if b := c.resolved[def.Base]; b != nil && b.pass == c.pass && b.err == nil && b.partial.Base == "" {
				base = b.partial
			}
			entry := s.refresh(c.resolved[def.Name], def, base)
			entry.pass = c.pass
			c.resolved[def.Name] = entry
			if entry.err != nil {
				unusable[def.Name] = entry.err
				continue
			}
			usable = append(usable, entry)
			if wantAdapters && entry.partial.stored.History.Latest().State != revision.Failed {
				triesAdapters[def.Base] = triesAdapters[def.Base] || entry.partial.isNewAdapterOf(base)
				loras[def.Base] = withAdapter(loras[def.Base], entry.partial, base)
			}
		}
	}

	// Second stage. Base models come first in usable, so they are sized before their adapters.
	models = make([]*resolvedModel, len(usable))
	hostsByClass := map[string][]string{}
	for i, entry := range usable {
		var base *resolvedModel
		if entry.base != nil {
			base = c.resolved[entry.base.Name].sized
		}
		lora := loras[entry.partial.Name]
		adaptersChanged := entry.lora.Rank != lora.Rank || !slices.Equal(entry.lora.All, lora.All) || entry.triesAdapters != triesAdapters[entry.partial.Name]
		if entry.sized == nil || entry.fleet != fleet || s.pool.hostsChanged(entry.sized, hostsByClass) || entry.sizedBase != base || adaptersChanged {
			partial := *entry.partial
			partial.triesAdapters = triesAdapters[partial.Name]
			entry.sized, entry.triesAdapters = s.sizeForPool(partial, base, lora), partial.triesAdapters
			entry.sizedBase = base
			entry.lora = lora
			entry.fleet = fleet
		}
		models[i] = entry.sized
	}
	return models, unusable
}

// prune forgets the models that were removed or refused.
func (c *catalogue) prune() {
	c.mu.Lock()
	defer c.mu.Unlock()
	if len(c.resolved) > len(c.stored) {
		maps.DeleteFunc(c.resolved, func(name string, _ *cacheEntry) bool {
			_, found := slices.BinarySearchFunc(c.stored, name, func(def storedModel, name string) int {
				return strings.Compare(def.Name, name)
			})
			return !found
		})
	}
}

// refresh returns entry if the definition, the base model and the file metadata are unchanged, and otherwise resolves
// the model again.
func (s *Serving) refresh(entry *cacheEntry, def *storedModel, base *resolvedModel) *cacheEntry {
	if entry != nil && def.raw != nil && bytes.Equal(entry.raw, def.raw) && entry.base == base {
		// An entry that used no model files cannot go stale.
		if entry.partial == nil || entry.partial.metadataRead == nil {
			return entry
		}
		r := s.files.current(entry.partial.filesKey)
		// Files are read in the background, and the result is errReading until that is done. The entry is stale if a
		// newer read has replaced the one that it used, or if that read was pending then and has finished since.
		if r == entry.partial.metadataRead &&
			(!errors.Is(entry.partial.files.err, errReading) || errors.Is(r.result().err, errReading)) {
			return entry
		}
	}
	entry = &cacheEntry{raw: def.raw, base: base}
	entry.partial, entry.err = s.resolve(def.served(), base)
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
