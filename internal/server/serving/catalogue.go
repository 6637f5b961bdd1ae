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
)

// catalogue caches decoded and described models, so that changing one model does not reprocess the others. The
// values that it returns are immutable.
type catalogue struct {
	mu        sync.Mutex
	stored    []stored // by name
	described map[string]*cached
	pass      int // counts the calls of describeAll
}

// cached is a model's description, with the inputs that it was derived from.
type cached struct {
	pass int // the last pass that included it
	raw  json.RawMessage
	base *described // of an adapter
	own  *described
	err  error

	// complete extends own with the parts that depend on other models and on the pool.
	complete     *described
	completeBase *described
	lora         engine.LoRA
	fleet        string
}

// all reads the stored models. The caller must not modify them.
func (s *Serving) all() []stored {
	c := &s.catalogue
	c.mu.Lock()
	defer c.mu.Unlock()
	served := s.Loop.Served()
	same := len(served) == len(c.stored)
	for i := 0; same && i < len(served); i++ {
		same = bytes.Equal(served[i].Model, c.stored[i].raw)
	}
	if same {
		return c.stored
	}
	all := make([]stored, 0, len(served))
	old := c.stored
	for _, f := range served {
		for len(old) > 0 && old[0].Name < f.Name {
			old = old[1:]
		}
		if len(old) > 0 && bytes.Equal(old[0].raw, f.Model) {
			all = append(all, old[0])
		} else if k, err := s.decode(f.Model); err == nil {
			all = append(all, k)
		}
	}
	c.stored = slices.Clip(all)
	return c.stored
}

// describeAll describes the usable models, and returns an error for each of the others. It does not wait for
// files.
func (s *Serving) describeAll(all []stored) (models []*described, unusable map[string]error) {
	c, fleet := &s.catalogue, s.Loop.Fleet()
	c.mu.Lock()
	defer c.mu.Unlock()
	c.pass++
	unusable = map[string]error{}
	loras := map[string]engine.LoRA{}
	usable := make([]*cached, 0, len(all))
	for _, adapters := range []bool{false, true} {
		for i := range all {
			k := &all[i]
			if (k.Base != "") != adapters {
				continue
			}
			var base *described
			if b := c.described[k.Base]; b != nil && b.pass == c.pass && b.err == nil && b.own.Base == "" {
				base = b.own
			}
			x := s.refresh(c.described[k.Name], k, base)
			c.described[k.Name], x.pass = x, c.pass
			if x.err != nil {
				unusable[k.Name] = x.err
				continue
			}
			usable = append(usable, x)
			if adapters {
				loras[k.Base] = withAdapter(loras[k.Base], x.own, base)
			}
		}
	}
	models = make([]*described, len(usable))
	for i, x := range usable {
		var base *described
		if x.base != nil {
			base = c.described[x.base.Name].complete
		}
		lora := loras[x.own.Name]
		if x.complete == nil || x.fleet != fleet || x.completeBase != base || x.lora.Rank != lora.Rank || !slices.Equal(x.lora.All, lora.All) {
			x.complete = s.complete(*x.own, base, lora)
			x.completeBase = base
			x.lora = lora
			x.fleet = fleet
		}
		models[i] = x.complete
	}
	return models, unusable
}

// prune forgets the models that were removed or refused.
func (c *catalogue) prune() {
	c.mu.Lock()
	defer c.mu.Unlock()
	if len(c.described) > len(c.stored) {
		maps.DeleteFunc(c.described, func(name string, _ *cached) bool {
			_, found := slices.BinarySearchFunc(c.stored, name, func(k stored, name string) int { return strings.Compare(k.Name, name) })
			return !found
		})
	}
}

// refresh returns a cached description if it still holds, and otherwise a new one.
func (s *Serving) refresh(x *cached, k *stored, base *described) *cached {
	if x != nil && k.raw != nil && bytes.Equal(x.raw, k.raw) && x.base == base {
		if x.own == nil || x.own.reading == nil {
			return x
		}
		r := s.files.current(x.own.filesKey)
		if r == x.own.reading && (!errors.Is(x.own.files.err, errReading) || errors.Is(r.result().err, errReading)) {
			return x
		}
	}
	x = &cached{raw: k.raw, base: base}
	x.own, x.err = s.describe(*k, base)
	return x
}

// withAdapter prepares the engines of a base model for one more adapter.
func withAdapter(lora engine.LoRA, adapter, base *described) engine.LoRA {
	rank := adapter.files.Adapter.Rank
	if errors.Is(adapter.files.err, errReading) { // It must neither restart the engines nor make their start hang.
		rank = 1
	} else if base.kind.AdaptersAtStart {
		lora.All = append(lora.All, adapter.AsAdapter())
	}
	// The least rank is generous, because a higher one restarts the engines. An unknown rank gets 64.
	lora.Slots = cost.AdapterSlots
	lora.Rank = max(lora.Rank, 32, engine.RoundRank(cmp.Or(rank, 64)))
	return lora
}
