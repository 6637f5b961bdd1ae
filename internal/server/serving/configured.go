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
	s.changeMu.Lock()
	defer s.changeMu.Unlock()
	return s.ConfigModels
}

// applyConfigured stores the models of the configuration file when the server starts. An invalid model is logged and
// skipped, so that the others are still served.
func (s *Serving) applyConfigured(ctx context.Context) error {
	s.changeMu.Lock()
	defer s.changeMu.Unlock()
	s.isLeader = true
	for _, name := range removedFromConfig(s.storedModels(), s.ConfigModels) { // Remove first, because another model may have taken over an alias.
		if err := s.deleteModel(ctx, name); err != nil {
			return err
		}
	}
	all := s.storedModels()
	// next is the resulting set. It begins with the models added through the API that the file does not redefine.
	next := slices.DeleteFunc(slices.Clone(all), func(def storedModel) bool { return def.FromConfig || defines(s.ConfigModels, def.Name) })
	updates := []storedModel{}
	refuse := func(name string, err error) {
		s.Log.Error("a model of the configuration cannot be served", "model", name, "err", err)
	}
	stampCtx, cancel := context.WithTimeout(ctx, stampTimeout)
	defer cancel()
	for _, spec := range basesFirst(s.ConfigModels) {
		def, changed, err := s.configure(stampCtx, spec, all)
		if err != nil {
			refuse(spec.Name, err)
			continue
		}
		next = append(next, def)
		if changed {
			updates = append(updates, def)
		}
	}
	s.saveValid(ctx, s.propose(next, next /* affected */), updates, refuse)
	return s.sealKeys(ctx)
}

// saveValid saves the models of a proposal that pass their check, and refuses the others.
func (s *Serving) saveValid(ctx context.Context, p proposal, updates []storedModel, refuse func(name string, err error)) {
	const batchSize = 64 // Concurrent saves share a journal commit.
	for batch := range slices.Chunk(updates, batchSize) {
		tenantErr := s.EnsureTenant(ctx)
		var saves sync.WaitGroup
		for _, def := range batch {
			if err := cmp.Or(tenantErr, s.checkDefinition(p, def.Name, false /* withAdapters */)); err != nil {
				refuse(def.Name, err)
				continue
			}
			saves.Go(func() {
				if err := s.save(ctx, def); err != nil {
					refuse(def.Name, err)
				}
			})
		}
		saves.Wait()
	}
}

// sealKeys encrypts the engine API keys that earlier releases stored in clear text. The engines keep running.
func (s *Serving) sealKeys(ctx context.Context) error {
	for _, def := range s.storedModels() {
		if def.SealedKey == nil { // Saving the model encrypts its key.
			if err := s.save(ctx, def); err != nil {
				return err
			}
		}
	}
	return nil
}

// warnUnstartable logs which models of the configuration file will probably not start. They are kept, because the cause
// may be fixed outside gpupool, for example by mounting a disk.
func (s *Serving) warnUnstartable(ctx context.Context) {
	models, _ := s.resolveAll(s.storedModels())
	for _, d := range models {
		if !d.stored.FromConfig {
			continue
		}
		checkCtx, cancel := context.WithTimeout(ctx, filesTimeout)
		if err := s.checkFiles(checkCtx, d); err != nil && ctx.Err() == nil {
			s.Log.Warn("a model will probably not start", "model", d.Name, "err", err)
		}
		cancel()
	}
}

// Reload replaces the models of the configuration file. If a new or changed one would not start, nothing
// changes. A standby server keeps them for when it becomes the leader.
func (s *Serving) Reload(ctx context.Context, specs []apitype.ModelSpec) (changed, removed []string, err error) {
	s.changeMu.Lock()
	defer s.changeMu.Unlock()
	if !s.isLeader {
		s.ConfigModels = specs
		return nil, nil, nil
	}
	all := s.storedModels()
	updates, err := s.planReload(ctx, all, specs)
	if err != nil {
		return nil, nil, err
	}
	s.ConfigModels = specs
	removed = removedFromConfig(all, specs)
	for _, name := range removed {
		if err := s.deleteModel(ctx, name); err != nil {
			return nil, nil, err
		}
	}
	for _, def := range updates {
		if err := s.save(ctx, def); err != nil {
			return nil, nil, err
		}
		changed = append(changed, def.Name)
	}
	return changed, removed, nil
}

// planReload returns the models to store, each checked against the set that would result.
func (s *Serving) planReload(ctx context.Context, all []storedModel, specs []apitype.ModelSpec) (updates []storedModel, err error) {
	next := slices.DeleteFunc(slices.Clone(all), func(def storedModel) bool { return def.FromConfig || defines(specs, def.Name) })
	removed := removedFromConfig(all, specs)
	names := []string{}
	for _, def := range next {
		if slices.Contains(removed, def.Base) {
			return nil, work.Conflictf("model %s is the base of adapter %s: remove that first", def.Base, def.Name)
		}
	}
	stampCtx, cancel := context.WithTimeout(ctx, stampTimeout)
	defer cancel()
	for _, spec := range basesFirst(specs) {
		def, changed, err := s.configure(stampCtx, spec, all)
		if err != nil {
			return nil, err
		}
		next = append(next, def)
		if changed {
			updates = append(updates, def)
			names = append(names, def.Name)
		}
	}
	return updates, s.check(ctx, next, next /* affected */, names...)
}

// configure returns the stored form of a configured model, and whether that differs from the present one.
func (s *Serving) configure(ctx context.Context, spec apitype.ModelSpec, all []storedModel) (def storedModel, changed bool, err error) {
	user, err := s.Machine.resolveUser(spec.User, &work.User{Name: "root"}) // The configuration file has root's authority.
	if err != nil {
		return def, false, err
	}
	old := findByName(all, spec.Name)
	def = newStored(spec, user, old)
	def.FromConfig = true
	def.Files = stampFiles(ctx, spec, "")
	if old != nil && old.FromConfig {
		// Files that cannot be seen now, or were not seen before, are not known to have changed.
		known := cmp.Or(old.Files, old.FirstFiles, def.Files)
		if cmp.Or(def.Files, known) == known {
			def.Files, def.FirstFiles = old.Files, known
			if len(old.Diff(spec)) == 0 {
				if reflect.DeepEqual(old.User, user) && known == cmp.Or(old.Files, old.FirstFiles) {
					return *old, false, nil
				}
				def.Revision, def.ReadsWrappers = old.Revision, old.ReadsWrappers // The definition itself is the same.
			}
		}
	}
	def.follow(old)
	return def, true, nil
}

func defines(specs []apitype.ModelSpec, name string) bool {
	for i := range specs { // They are large, so they are not copied.
		if specs[i].Name == name {
			return true
		}
	}
	return false
}

// removedFromConfig names the configured models that specs no longer has.
func removedFromConfig(all []storedModel, specs []apitype.ModelSpec) (names []string) {
	for _, def := range all {
		if def.FromConfig && !defines(specs, def.Name) {
			names = append(names, def.Name)
		}
	}
	return names
}

// basesFirst sorts base models, whose Base is empty, before LoRA adapters, and otherwise keeps the order.
func basesFirst(specs []apitype.ModelSpec) []apitype.ModelSpec {
	return slices.SortedStableFunc(slices.Values(specs), func(a, b apitype.ModelSpec) int {
		return min(len(a.Base), 1) - min(len(b.Base), 1)
	})
}
