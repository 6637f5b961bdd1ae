package serving

import (
	"cmp"
	"context"
	"reflect"
	"slices"
	"sync"

	"github.com/gpupool/gpupool/client/apitype"
	"github.com/gpupool/gpupool/internal/core/work"
)

// Configured returns the models of the configuration file, as last loaded.
func (s *Serving) Configured() []apitype.ModelSpec {
	s.changing.Lock()
	defer s.changing.Unlock()
	return s.Fixed
}

// applyConfigured stores the models of the configuration file when the server starts. One that is wrong
// does not keep the others from being served.
func (s *Serving) applyConfigured(ctx context.Context) error {
	s.changing.Lock()
	defer s.changing.Unlock()
	s.leads = true
	for _, name := range dropped(s.all(), s.Fixed) { // First, because another may have its aliases now.
		if err := s.forget(ctx, name); err != nil {
			return err
		}
	}
	all := s.all()
	next := slices.DeleteFunc(slices.Clone(all), func(k stored) bool { return k.Fixed || defines(s.Fixed, k.Name) })
	updates := []stored{}
	refuse := func(name string, err error) {
		s.Log.Error("a model of the configuration cannot be served", "model", name, "err", err)
	}
	for _, spec := range basesFirst(s.Fixed) {
		k, changed, err := s.configure(spec, all)
		if err != nil {
			refuse(spec.Name, err)
			continue
		}
		next = append(next, k)
		if changed {
			updates = append(updates, k)
		}
	}
	s.saveValid(ctx, s.propose(next, next), updates, refuse)
	return s.sealKeys(ctx)
}

// saveValid saves the models of a proposal that pass their check, and refuses the others.
func (s *Serving) saveValid(ctx context.Context, p proposal, updates []stored, refuse func(name string, err error)) {
	const together = 64 // The journal commits concurrent facts at once.
	for batch := range slices.Chunk(updates, together) {
		noTenant := s.EnsureTenant(ctx)
		var saves sync.WaitGroup
		for _, k := range batch {
			if err := cmp.Or(noTenant, s.checkDefinition(p, k.Name, false)); err != nil {
				refuse(k.Name, err)
				continue
			}
			saves.Go(func() {
				if err := s.save(ctx, k); err != nil {
					refuse(k.Name, err)
				}
			})
		}
		saves.Wait()
	}
}

// sealKeys encrypts the keys that earlier releases stored in clear text. Their engines keep running.
func (s *Serving) sealKeys(ctx context.Context) error {
	for _, k := range s.all() {
		if k.SealedKey == nil {
			if err := s.save(ctx, k); err != nil {
				return err
			}
		}
	}
	return nil
}

// warnOfConfigured logs which models of the configuration file will probably not start. That is no reason
// to drop them, since it may be put right outside gpupool, as by mounting a disk.
func (s *Serving) warnOfConfigured(ctx context.Context) {
	models, _ := s.describeAll(s.all())
	for _, d := range models {
		if !d.stored.Fixed {
			continue
		}
		limited, cancel := context.WithTimeout(ctx, filesTimeout)
		if err := s.checkFiles(limited, d); err != nil && ctx.Err() == nil {
			s.Log.Warn("a model will probably not start", "model", d.Name, "err", err)
		}
		cancel()
	}
}

// Reload replaces the models of the configuration file. If a new or changed one would not start, nothing
// changes. A standby server keeps them for when it becomes the leader.
func (s *Serving) Reload(ctx context.Context, specs []apitype.ModelSpec) (changed, removed []string, err error) {
	s.changing.Lock()
	defer s.changing.Unlock()
	if !s.leads {
		s.Fixed = specs
		return nil, nil, nil
	}
	all := s.all()
	updates, err := s.planReload(ctx, all, specs)
	if err != nil {
		return nil, nil, err
	}
	s.Fixed, removed = specs, dropped(all, specs)
	for _, name := range removed {
		if err := s.forget(ctx, name); err != nil {
			return nil, nil, err
		}
	}
	for _, k := range updates {
		if err := s.save(ctx, k); err != nil {
			return nil, nil, err
		}
		changed = append(changed, k.Name)
	}
	return changed, removed, nil
}

// planReload returns the models to store, each checked against the set that would result.
func (s *Serving) planReload(ctx context.Context, all []stored, specs []apitype.ModelSpec) (updates []stored, err error) {
	next := slices.DeleteFunc(slices.Clone(all), func(k stored) bool { return k.Fixed || defines(specs, k.Name) })
	gone, names := dropped(all, specs), []string{}
	for _, k := range next {
		if slices.Contains(gone, k.Base) {
			return nil, work.Errorf(work.CodeConflict, "model %s is the base of adapter %s: remove that first", k.Base, k.Name)
		}
	}
	for _, spec := range basesFirst(specs) {
		k, changed, err := s.configure(spec, all)
		if err != nil {
			return nil, err
		}
		next = append(next, k)
		if changed {
			updates = append(updates, k)
			names = append(names, k.Name)
		}
	}
	return updates, s.check(ctx, next, next, names...)
}

// configure returns the stored form of a configured model, and whether that differs from the present one.
func (s *Serving) configure(spec apitype.ModelSpec, all []stored) (k stored, changed bool, err error) {
	user, err := s.Machine.resolveUser(spec.User, &work.User{Name: "root"}) // Whoever writes the file controls the server.
	if err != nil {
		return k, false, err
	}
	old := named(all, spec.Name)
	k = newStored(spec, user, old)
	k.Fixed = true
	if old != nil && old.Fixed && len(old.Diff(spec)) == 0 {
		if reflect.DeepEqual(old.User, user) {
			return *old, false, nil
		}
		k.Revision = old.Revision
	}
	return k, true, nil
}

func defines(specs []apitype.ModelSpec, name string) bool {
	for i := range specs { // They are large, so they are not copied.
		if specs[i].Name == name {
			return true
		}
	}
	return false
}

// dropped names the configured models that specs no longer has.
func dropped(all []stored, specs []apitype.ModelSpec) (names []string) {
	for _, k := range all {
		if k.Fixed && !defines(specs, k.Name) {
			names = append(names, k.Name)
		}
	}
	return names
}

func basesFirst(specs []apitype.ModelSpec) []apitype.ModelSpec {
	return slices.SortedStableFunc(slices.Values(specs), func(a, b apitype.ModelSpec) int { return min(len(a.Base), 1) - min(len(b.Base), 1) })
}
