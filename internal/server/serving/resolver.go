package serving

import (
	"bytes"
	"cmp"
	"context"
	"encoding/json"
	"maps"
	"reflect"
	"slices"
	"sync"
	"time"

	"github.com/gpupool/gpupool/internal/fsutil"
	"github.com/gpupool/gpupool/internal/models/catalog"
	"github.com/gpupool/gpupool/internal/models/modelfile"
	"github.com/gpupool/gpupool/internal/models/resolve"
)

// resolver calls resolve.Resolve with this server's facts, and checks that the results can be served. It caches them, so
// that changing one model does not resolve the others again.
type resolver struct {
	*Options
	pool         *workerPool
	keys         keyCipher
	files        *fileReader
	pastRequests func(model string) int64
	captureSlots chan struct{} // semaphore
	prober       fsutil.Prober
	secretsDisk  fsutil.Guard

	mu       sync.Mutex
	resolved map[cacheKey]*resolution
}

// cacheKey has two entries for a base model and for each of its adapters; see resolveAll.
type cacheKey struct {
	name         string
	withAdapters bool
}

// resolution is a result of resolve.Resolve, with what it was derived from. It implements resolve.Facts.
type resolution struct {
	rs    *resolver
	model *resolve.Model
	err   error

	raw      json.RawMessage
	base     *resolve.Model
	adapters resolve.Adapters
	fleet    string     // fingerprint of the pools' GPU models
	reads    []usedRead // its own comes first, and then that of its previous revision
}

// pass is one call of resolveAll.
type pass struct {
	fleet        string
	hostsByClass map[string][]string
}

// resolveAll resolves the usable models, base models first, and returns an error for each of the others. It does not wait
// for files, and it leaves out selectors and remote models.
//
// A LoRA adapter depends on its base model, and the base model's launch and memory depend on its adapters. So those are
// resolved twice: first to learn what the adapters need, and then with that.
func (rs *resolver) resolveAll(all []catalog.Model) (models []*resolve.Model, unusable map[string]error) {
	p := pass{rs.Loop.FleetFingerprint(), map[string][]string{}}
	rs.mu.Lock()
	defer rs.mu.Unlock()

	unusable = map[string]error{}
	var usable []*catalog.Model
	bases, needs := map[string]*resolve.Model{}, map[string]resolve.Adapters{}
	for _, wantAdapters := range []bool{false, true} {
		for i := range all {
			def := &all[i]
			if (def.Base != "") != wantAdapters || !def.NeedsEngine() {
				continue
			}
			r := rs.cached(p, cacheKey{def.Name, false}, def, bases[def.Base], resolve.Adapters{})
			switch {
			case r.err != nil:
				unusable[def.Name] = r.err
				continue
			case wantAdapters:
				needs[def.Base] = needs[def.Base].With(r.model, bases[def.Base])
			default:
				bases[def.Name] = r.model
			}
			usable, models = append(usable, def), append(models, r.model)
		}
	}
	for i, def := range usable {
		if _, hasAdapters := needs[cmp.Or(def.Base, def.Name)]; !hasAdapters {
			continue
		}
		// Only a read that has ended meanwhile can fail now. Its end starts another pass, which reports that.
		models[i] = cmp.Or(rs.cached(p, cacheKey{def.Name, true}, def, bases[def.Base], needs[def.Name]).model, models[i])
		if def.Base == "" {
			bases[def.Name] = models[i]
		}
	}
	return models, unusable
}

// cached resolves a model, unless it has done so from the same inputs. rs.mu is held.
func (rs *resolver) cached(p pass, key cacheKey, def *catalog.Model, base *resolve.Model, adapters resolve.Adapters) *resolution {
	r := rs.resolved[key]
	hasSameDefinition := r != nil && def.Raw != nil && bytes.Equal(r.raw, def.Raw)
	if hasSameDefinition && r.base == base && reflect.DeepEqual(r.adapters, adapters) && r.isCurrent(p) {
		return r
	}
	r = &resolution{rs: rs, raw: def.Raw, base: base, adapters: adapters, fleet: p.fleet}
	r.model, r.err = resolve.Resolve(resolve.Inputs{Definition: def.Served(), Base: base, Adapters: adapters, Facts: r, Server: rs.server})
	rs.resolved[key] = r
	return r
}

// isCurrent reports whether the files and the hardware are still those that the model was resolved for.
func (r *resolution) isCurrent(p pass) bool {
	if r.fleet != p.fleet || slices.ContainsFunc(r.reads, r.rs.files.isOutdated) {
		return false
	}
	if r.rs.Pods == nil || r.model == nil || r.base != nil {
		return true
	}
	x := &r.model.Scheduling
	if _, known := p.hostsByClass[x.Class.Name]; !known {
		p.hostsByClass[x.Class.Name] = r.rs.server.HostsFor(x.Workers)
	}
	return reflect.DeepEqual(x.Hosts, p.hostsByClass[x.Class.Name])
}

// resolveWith resolves a definition for files that are described already, and caches nothing.
func (rs *resolver) resolveWith(def catalog.Model, files modelfile.Info) (*resolve.Model, error) {
	return resolve.Resolve(resolve.Inputs{Definition: def, Facts: resolve.KnownFiles(files), Server: rs.server})
}

// prune forgets the models that were removed or refused, and the reads that no model uses.
func (rs *resolver) prune(stored []catalog.Model) {
	rs.mu.Lock()
	defer rs.mu.Unlock()
	names, bases := map[string]bool{}, map[string]bool{}
	for i := range stored {
		names[stored[i].Name], bases[stored[i].Base] = true, true
	}
	maps.DeleteFunc(rs.resolved, func(key cacheKey, r *resolution) bool {
		return !names[key.name] || key.withAdapters && r.base == nil && !bases[key.name]
	})
	inUse := map[string]bool{}
	for _, r := range rs.resolved { // map order is irrelevant: a set
		for _, used := range r.reads {
			inUse[used.key] = true
		}
	}
	rs.files.keepOnly(inUse)
}

// awaitFiles waits briefly at start-up for the models' file metadata. Serving a model before its size and its adapters'
// ranks are known could restart its running engines.
func (rs *resolver) awaitFiles(ctx context.Context, stored []catalog.Model) {
	ctx, cancel := context.WithTimeout(ctx, 2*time.Second)
	defer cancel()
	models, _ := rs.resolveAll(stored)
	for _, m := range models {
		if !awaitRead(ctx, m.Files) {
			return
		}
	}
}
