package serving

import (
	"bytes"
	"cmp"
	"context"
	"crypto/rand"
	"maps"
	"slices"
	"strconv"
	"strings"

	"github.com/gpupool/gpupool/client/apitype"
	"github.com/gpupool/gpupool/internal/core/work"
)

// Put adds a model, or replaces its definition. caller is nil unless it is a user of this machine.
func (s *Serving) Put(ctx context.Context, spec apitype.ModelSpec, caller *work.User) error {
	return s.change(ctx, spec.Name, causeAdd, func(old *storedModel) (storedModel, error) {
		user, err := s.Machine.resolveUser(spec.User, caller)
		def := newStored(spec, user, old)
		def.expirePrepared()
		if old != nil && spec.Tenants == nil { // Forgetting a flag must not open the model to everyone.
			def.Tenants = old.Tenants
		}
		if err == nil {
			err = s.derive(ctx, &def)
		}
		if err != nil {
			return def, err
		}
		return s.admit(ctx, old, def, causeAdd)
	})
}

// Check returns the error that Put would, and changes nothing.
func (s *Serving) Check(ctx context.Context, spec apitype.ModelSpec, caller *work.User) error {
	all := s.storedModels()
	if old := findByName(all, spec.Name); old != nil && old.FromConfig {
		return configuredError(spec.Name)
	}
	user, err := s.Machine.resolveUser(spec.User, caller)
	if err != nil {
		return err
	}
	def := newStored(spec, user, nil)
	if err := s.derive(ctx, &def); err != nil {
		return err
	}
	return s.check(ctx, all, affectedBy(all, def), spec.Name)
}

// Update changes some fields of a model, starting from its last revision that has not failed. Its Unix user stays unless
// that field is among them. An alias of another model moves to this one.
func (s *Serving) Update(ctx context.Context, name string, u apitype.ModelUpdate, caller *work.User) error {
	names := func(fields ...string) bool {
		return slices.ContainsFunc(fields, func(field string) bool { return slices.Contains(u.Fields, field) })
	}
	return s.change(ctx, name, causeSet, func(old *storedModel) (def storedModel, err error) {
		if !slices.ContainsFunc(u.Fields, isRevised) {
			def = *old
			def.ModelSpec, err = u.Apply(old.ModelSpec)
			return def, err
		}
		base := old.at(old.History.Base())
		if def, err = base.updated(u); err != nil {
			return def, err
		}
		changed := base.Diff(def.ModelSpec)
		changesProgram := slices.ContainsFunc(changed, affectsProgram) || names("command", "source", "adapter") // Its files may be new.
		if names("user") {
			def.User, err = s.Machine.resolveUser(def.ModelSpec.User, caller)
		} else if changesProgram {
			err = s.checkActsAs(def.User, caller)
		}
		if err != nil || !changesProgram && !names("user", "gpus", "pool") {
			def, _ = revise(old, def, causeSet)
			return def, err
		}
		if changesProgram {
			def.Revision, def.ReadsWrappers = rand.Text(), true
		}
		if err := s.derive(ctx, &def); err != nil {
			return def, err
		}
		if !names("command", "source", "user", "dir", "image") && base.editedTexts(def.Stamps) != nil { // Nobody has asked for those edits.
			def.captured = base.captured
		}
		return s.admit(ctx, old, def, causeSet)
	})
}

// updated returns a candidate with some fields changed.
func (def *storedModel) updated(u apitype.ModelUpdate) (next storedModel, err error) {
	next = *def
	next.Files = ""
	switch {
	case slices.Contains(u.Fields, "source"):
		next.SourcePath = ""
		next.expirePrepared()
	case slices.Contains(u.Fields, "command") && len(u.Spec.Command) > 0 && !strings.HasPrefix(u.Spec.Command[0], "-"):
		next.ModelSpec = *def.shownSpec()
		next.Source = "" // A whole command replaces a source.
	}
	next.ModelSpec, err = u.Apply(next.ModelSpec)
	return next, err
}

// checkActsAs keeps an operator from choosing what runs as another Unix user.
func (s *Serving) checkActsAs(user, caller *work.User) (err error) {
	if user != nil {
		_, err = s.Machine.resolveUser(user.Name, caller)
	}
	return err
}

// Undo makes an earlier revision the latest; see revision.History.Undo. allow may refuse its definition.
func (s *Serving) Undo(ctx context.Context, name string, number int, caller *work.User, allow func(apitype.ModelSpec) error) error {
	return s.change(ctx, name, causeUndo, func(old *storedModel) (storedModel, error) {
		target, err := old.History.Undo(number)
		if err != nil {
			return *old, err
		}
		def, number := old.at(target), target.Latest().Number
		if err := cmp.Or(allow(def.ModelSpec), s.checkActsAs(def.User, caller)); err != nil {
			return def, err
		}
		isServed := number == old.served().History.Latest().Number
		if err := def.checkRestorable(ctx, isServed, s.endpoint.WorkerIgnoringTexts(name)); err != nil {
			return def, work.Conflictf("model %s cannot return to revision %d: %s", name, number, err)
		}
		if def.Revision != "" && def.Base == "" {
			def.Revision = rand.Text()
		}
		return s.admit(ctx, old, def, causeUndo+strconv.Itoa(number))
	})
}

// Restart replaces a model's engines. It reads the model's files again, and forgets what was learned about it.
func (s *Serving) Restart(ctx context.Context, name string) error {
	return s.change(ctx, name, causeRestart, func(old *storedModel) (storedModel, error) {
		def := old.at(old.History.Base())
		def.Revision, def.ReadsWrappers, def.Files, def.Learned = rand.Text(), true, rand.Text(), nil
		if err := s.derive(ctx, &def); err != nil {
			return def, err
		}
		return s.admit(ctx, old, def, causeRestart)
	})
}

// derive reads a candidate's files, and chooses the command for a source that needs no download.
func (s *Serving) derive(ctx context.Context, def *storedModel) error {
	if err := def.CheckForm(); err != nil {
		return invalidModel(def.Name, err)
	}
	def.captured = captured{}
	if def.SourcePath != "" && (def.lacksCommand() || def.Prepared.Expired) {
		ctx, cancel := context.WithTimeout(ctx, filesTimeout)
		defer cancel()
		p, err := s.prepare(ctx, *def, func(string) {})
		if err != nil {
			return invalidModel(def.Name, err)
		}
		def.Prepared = p
	}
	s.capture(ctx, def, filesTimeout/4)
	return nil
}

// admit checks a candidate, and returns the model with it. A failed revision that is given again gets another trial.
func (s *Serving) admit(ctx context.Context, old *storedModel, def storedModel, cause string) (storedModel, error) {
	def.History = nil // The checks are for the candidate, not for a fallback.
	all, _ := releaseAliases(s.storedModels(), def, cause)
	if err := s.check(ctx, all, affectedBy(all, def), def.Name); err != nil {
		return def, err
	}
	if m := s.propose(nil, affectedBy(all, def)).models[def.Name]; m != nil {
		def.stampSnapshot(m)
	}
	next, isNew := revise(old, def, cause)
	if !isNew {
		var failed bool
		if next.History, failed = next.History.Retry(); failed || def.Base == "" { // An adapter is loaded again if this key changes.
			next.Revision = def.Revision
		}
	}
	return next, nil
}

// change is a read-modify-write of one model. next gets the stored version, which only Put may lack. It reads files that
// may hang, so it runs without a lock, and change starts over if the model was modified meanwhile.
//
// change also updates the inference endpoint, because the caller may send a request before Run has seen the new
// version.
func (s *Serving) change(ctx context.Context, name, cause string, next func(old *storedModel) (storedModel, error)) error {
	for {
		s.storeOutcomes()
		old := findByName(s.storedModels(), name)
		switch {
		case old == nil && cause != causeAdd:
			return unknownModel(name)
		case old != nil && old.FromConfig && cause != causeRestart:
			return configuredError(name)
		}
		def, err := next(old)
		if err != nil {
			return err
		}
		if upToDate, err := s.compareAndSave(ctx, old, def, cause); upToDate {
			s.syncEndpoint()
			return err
		}
	}
}

// compareAndSave validates and saves a model, like a compare-and-swap: if old is no longer the stored version, it does
// nothing and upToDate is false, so the caller must start over. If upToDate is true, err says whether the model was
// saved.
func (s *Serving) compareAndSave(ctx context.Context, old *storedModel, def storedModel, cause string) (upToDate bool, err error) {
	s.changeMu.Lock()
	defer s.changeMu.Unlock()
	all, released := releaseAliases(s.storedModels(), def, cause)
	latest := findByName(all, def.Name)
	addedOrRemoved := (latest == nil) != (old == nil)
	if addedOrRemoved || latest != nil && !bytes.Equal(latest.raw, old.raw) {
		return false, nil
	}
	if err := s.checkDefinition(s.propose(all, affectedBy(all, def)), def.Name, true /* withAdapters */); err != nil {
		return true, err
	}
	s.reread.Delete(def.Name) // Let onDownloaded read the files of the new version again.
	// The model that gains an alias is saved first, so that the alias always names one.
	for _, x := range append([]storedModel{def}, released...) {
		if err := s.save(ctx, x); err != nil {
			return true, err
		}
	}
	return true, nil
}

// releaseAliases returns the models as they are once def has taken its aliases from them, and those that this changes.
// Only an update moves an alias: a model that is added with one is more likely a mistake.
func releaseAliases(all []storedModel, def storedModel, cause string) (after, changed []storedModel) {
	if cause != causeSet || len(def.Aliases) == 0 {
		return all, nil
	}
	after = slices.Clone(all)
	taken := func(alias string) bool { return slices.Contains(def.Aliases, alias) }
	for i := range after {
		if x := &after[i]; x.Name != def.Name && !x.FromConfig && slices.ContainsFunc(x.Aliases, taken) {
			x.Aliases, x.Presets, x.raw = slices.DeleteFunc(slices.Clone(x.Aliases), taken), maps.Clone(x.Presets), nil
			maps.DeleteFunc(x.Presets, func(alias string, _ map[string]any) bool { return taken(alias) })
			changed = append(changed, *x)
		}
	}
	return after, changed
}
