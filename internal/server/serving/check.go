package serving

import (
	"cmp"
	"context"
	"slices"
	"time"

	"github.com/gpupool/gpupool/internal/core/work"
)

// filesTimeout is how long the files of a model may take to respond when it is added.
const filesTimeout = 20 * time.Second

// proposal is a change to check. models and unusable cover at least the changed models, their bases and
// their adapters.
type proposal struct {
	all      []stored // whose names are taken; a changed model may be there in its old version
	models   map[string]*described
	unusable map[string]error
}

func (s *Serving) propose(all, affected []stored) proposal {
	models, unusable := s.describeAll(affected)
	p := proposal{all, make(map[string]*described, len(models)), unusable}
	for _, d := range models {
		p.models[d.Name] = d
	}
	return p
}

// affectedBy returns a changed model, with its base or its adapters.
func affectedBy(all []stored, k stored) []stored {
	k.raw = nil
	affected := []stored{k}
	for i := range all {
		if x := &all[i]; x.Name != k.Name && (x.Name == k.Base || x.Base == k.Name) {
			affected = append(affected, *x)
		}
	}
	return affected
}

// check refuses models of a proposed set that could never serve a request. It waits for their files, and
// for those of their adapters.
func (s *Serving) check(ctx context.Context, all, affected []stored, names ...string) error {
	ctx, cancel := context.WithTimeout(ctx, filesTimeout)
	defer cancel()
	p, waited := s.propose(all, affected), false
	for _, d := range p.models {
		if d.Unready != "" && (slices.Contains(names, d.Name) || slices.Contains(names, d.Base)) {
			waited = true
			if !d.reading.wait(ctx) {
				return work.Errorf(work.CodeInvalid, "model %s: %s", d.Name, errReading)
			}
		}
	}
	if waited {
		p = s.propose(all, affected)
	}
	for _, name := range names {
		if err := s.checkDefinition(p, name, true); err != nil {
			return err
		}
		if err := s.checkFiles(ctx, p.models[name]); err != nil {
			return err
		}
	}
	return nil
}

// checkFiles refuses a model that would not start on this machine as it is now.
func (s *Serving) checkFiles(ctx context.Context, d *described) error {
	result := make(chan error, 1)
	go func() { result <- cmp.Or(s.checkFit(d), s.checkStart(ctx, d)) }()
	select {
	case err := <-result:
		return err
	case <-ctx.Done():
		return work.Errorf(work.CodeInvalid, "model %s: %s", d.Name, errReading)
	}
}

// checkDefinition runs the checks that need no files, optionally including the model's adapters.
func (s *Serving) checkDefinition(p proposal, name string, adapters bool) error {
	if err := p.unusable[name]; err != nil {
		return err
	}
	m := p.models[name]
	if adapters {
		if err := p.checkAdapters(m); err != nil {
			return err
		}
	}
	if m.Base == "" {
		if err := work.ValidCommand(m.stored.Command, m.Env); err != nil {
			return err
		}
	}
	names := append([]string{name}, m.Aliases...)
	for i := range p.all {
		other := &p.all[i]
		if other.Fixed && m.stored.Fixed || other.Name == name { // The configuration was checked as a whole.
			continue
		}
		for _, taken := range names {
			if taken == other.Name || slices.Contains(other.Aliases, taken) {
				return work.Errorf(work.CodeConflict, "%q already names model %s: give another name or alias", taken, other.Name)
			}
		}
	}
	spec := s.pool.spec(m.Class)
	spec.Pool = s.Loop.PoolOrFirst(spec.Pool)
	return s.Loop.CheckFeasible(&spec)
}

// checkAdapters refuses a model that no longer suits its adapters, or that has an alias which would be
// taken for an adapter and answered by the base model.
func (p proposal) checkAdapters(m *described) error {
	for i := range p.all {
		x := &p.all[i]
		if x.Base != m.Name || x.Name == m.Name {
			continue
		}
		err := p.unusable[x.Name]
		if adapter := p.models[x.Name]; adapter != nil {
			err = adapter.files.fault()
		}
		if err != nil {
			return work.Errorf(work.CodeConflict, "model %s would not suit its adapter %s, so remove that first: %s", m.Name, x.Name, err)
		}
	}
	for _, a := range m.options.StaticAdapters {
		if m.kind.AdaptersAtStart && slices.Contains(m.Aliases, a.Name) {
			return work.Errorf(work.CodeInvalid, "the alias %s does not select the adapter %s in %s: add it with gpupool models add %s --base %s --adapter %s", a.Name, a.Path, m.Engine, a.Name, m.Name, a.Path)
		}
	}
	return nil
}
