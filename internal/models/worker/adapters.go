package worker

import (
	"context"
	"fmt"
	"slices"
	"strconv"
	"sync"

	"github.com/gpupool/gpupool/internal/models/engine"
)

// adapterSet tracks the LoRA adapters of one engine. They stay loaded while it sleeps.
type adapterSet struct {
	loaded  map[string]engine.LoadedAdapter // by name; includes those that failed
	pending map[string]bool                 // names that are being loaded or unloaded
	calls   *sync.WaitGroup                 // load and unload calls in flight
	pathOf  map[string]string               // the adapter's path for each ID ever used; "" means never reuse the ID
	static  []engine.Adapter                // loaded by the user's command, and never unloaded
}

// newAdapterSet returns the set of a new engine. taken lists the model names that the engine already serves, which
// idFor must avoid.
func newAdapterSet(taken []string, static []engine.Adapter) adapterSet {
	s := adapterSet{
		loaded:  map[string]engine.LoadedAdapter{},
		pending: map[string]bool{},
		pathOf:  map[string]string{},
		static:  static,
		calls:   new(sync.WaitGroup),
	}
	for _, name := range taken {
		s.pathOf[name] = ""
	}
	return s
}

// report lists the wanted adapters whose outcome is known.
func (s *adapterSet) report(wanted []engine.Adapter) (known []engine.LoadedAdapter) {
	for _, a := range wanted {
		if l, ok := s.loaded[a.Name]; ok && l.Adapter == a {
			known = append(known, l)
		}
	}
	return known
}

// forgetFailures lets adapters that failed and are no longer wanted be tried again.
func (s *adapterSet) forgetFailures(wanted []engine.Adapter) {
	for name, l := range s.loaded { // map order is irrelevant: the iterations are independent
		if l.Failure != "" && !slices.Contains(wanted, l.Adapter) {
			delete(s.loaded, name)
		}
	}
}

// idFor returns the ID under which to load an adapter: its name, with a suffix if the engine has used that name for
// something else. Reusing the name would shadow the base model, or hit prefix cache entries computed with other
// weights.
func (s *adapterSet) idFor(a engine.Adapter) string {
	id := a.Name
	for n := 2; ; n++ {
		if path, taken := s.pathOf[id]; !taken || path == a.Path {
			s.pathOf[id] = a.Path
			return id
		}
		id = a.Name + "-" + strconv.Itoa(n)
	}
}

func (s *adapterSet) staticName(path string) (string, bool) {
	for _, a := range s.static {
		if a.Path == path {
			return a.Name, true
		}
	}
	return "", false
}

// syncAdapters loads and unloads the adapters of an awake engine concurrently, with at most one call in flight per
// name.
func (w *worker) syncAdapters(r *replica) {
	set, p := &r.adapters, r.process
	for name, l := range set.loaded { // map order is irrelevant: the iterations are independent
		if slices.Contains(r.want.Adapters, l.Adapter) {
			continue
		}
		delete(set.loaded, name)
		if _, static := set.staticName(l.Path); !static && l.Failure == "" && p.kind.UnloadAdapter != nil {
			w.unloadAdapter(r, l)
		}
	}
	for _, a := range r.want.Adapters {
		if _, known := set.loaded[a.Name]; known || set.pending[a.Name] {
			continue
		}
		switch name, static := set.staticName(a.Path); {
		case p.kind.LoadAdapter == nil:
			set.loaded[a.Name] = engine.LoadedAdapter{
				Adapter: a,
				Failure: fmt.Sprintf("engine %q serves no adapters: use vLLM, SGLang or llama.cpp", p.kind.Name),
			}
		case static && !p.kind.LoRAFixedAtStart: // The user's command has loaded it already, under name.
			set.loaded[a.Name] = engine.LoadedAdapter{Adapter: a, ID: name}
		default:
			w.loadAdapter(r, engine.LoadedAdapter{Adapter: a, ID: set.idFor(a)})
		}
	}
}

// loadAdapter calls the engine in the background, and records the outcome in the worker's loop. Its copy of
// the adapterSet shares the maps of the current engine, so a late result cannot affect a restarted one.
func (w *worker) loadAdapter(r *replica, l engine.LoadedAdapter) {
	set, p := r.adapters, r.process
	set.pending[l.Name] = true
	set.calls.Go(func() {
		ctx, cancel := context.WithTimeout(context.Background(), switchTimeout)
		defer cancel()
		inside := l
		if p.container != nil && !p.kind.LoRAFixedAtStart {
			inside.Path = p.container.PathInside(l.Path)
		}
		id, err := p.kind.LoadAdapter(ctx, p.client, inside)
		w.runInLoop(func() {
			if err != nil {
				set.pathOf[l.ID] = "" // Never reuse the ID: the engine may have loaded the adapter despite the error.
				id, l.Failure = "", fmt.Sprintf("cannot load the adapter %s: %s", l.Path, err)
			}
			l.ID = id
			set.loaded[l.Name] = l
			delete(set.pending, l.Name)
		})
	})
}

func (w *worker) unloadAdapter(r *replica, l engine.LoadedAdapter) {
	set := r.adapters
	p := r.process
	model := r.ReplicaName
	set.pending[l.Name] = true
	set.calls.Go(func() {
		ctx, cancel := context.WithTimeout(context.Background(), switchTimeout)
		defer cancel()
		err := p.kind.UnloadAdapter(ctx, p.client, l.ID)
		w.runInLoop(func() {
			if err != nil {
				set.pathOf[l.ID] = "" // Never reuse the ID: the engine may still have the adapter.
				w.o.logf("%s: cannot unload the adapter %s: %s", model, l.Name, err)
			}
			delete(set.pending, l.Name)
		})
	})
}
