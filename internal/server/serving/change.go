package serving

import (
	"bytes"
	"cmp"
	"context"
	"crypto/rand"
	"fmt"
	"maps"
	"path/filepath"
	"slices"
	"strconv"

	"github.com/gpupool/gpupool/client/apitype"
	"github.com/gpupool/gpupool/internal/core/work"
	"github.com/gpupool/gpupool/internal/models/catalog"
	"github.com/gpupool/gpupool/internal/models/modelfile"
	"github.com/gpupool/gpupool/internal/models/resolve"
)

// Put adds a model, or replaces its definition. caller is nil unless it is a user of this machine.
func (s *Serving) Put(ctx context.Context, spec apitype.ModelSpec, caller *work.User) error {
	return s.change(ctx, spec.Name, catalog.CauseAdd, s.replaceWith(ctx, spec, caller))
}

// Create is Put, but replaces no model.
func (s *Serving) Create(ctx context.Context, spec apitype.ModelSpec, caller *work.User) error {
	return s.change(ctx, spec.Name, catalog.CauseAdd, func(old *catalog.Model) (catalog.Model, error) {
		if old != nil {
			return *old, work.Conflictf("a model named %s exists, and would be replaced: choose another name", spec.Name).In("name")
		}
		return s.replaceWith(ctx, spec, caller)(nil)
	})
}

func (s *Serving) replaceWith(ctx context.Context, spec apitype.ModelSpec, caller *work.User) func(*catalog.Model) (catalog.Model, error) {
	return func(old *catalog.Model) (catalog.Model, error) {
		user, err := s.Machine.resolveUser(spec.User, caller)
		def := newStored(spec, user, old)
		def.ExpirePrepared()
		if old != nil && spec.Tenants == nil && !becomesRemote(old, &def) { // Forgetting a flag must not open the model to everyone.
			def.Tenants = old.Tenants
		}
		if err == nil {
			err = s.derive(ctx, &def)
		}
		if err != nil {
			return def, err
		}
		return s.admit(ctx, old, def, catalog.CauseAdd)
	}
}

// Check returns the error that Put would, and changes nothing.
func (s *Serving) Check(ctx context.Context, spec apitype.ModelSpec, caller *work.User) error {
	all := s.store.all()
	if old := catalog.Find(all, spec.Name); old != nil && old.FromConfig {
		return s.store.configuredError(spec.Name)
	}
	user, err := s.Machine.resolveUser(spec.User, caller)
	if err != nil {
		return err
	}
	def := newStored(spec, user, nil)
	if err := s.derive(ctx, &def); err != nil {
		return err
	}
	if err := s.resolver.check(ctx, all, affectedBy(all, def), spec.Name); err != nil {
		return err
	}
	return cmp.Or(s.resolver.checkRequiredFlags(all, catalog.Find(all, spec.Name), def), s.resolver.checkSelectors(all, def), s.preparer.checkHubFit(ctx, def))
}

// Update changes some fields of a model, starting from its last revision that has not failed. Its Unix user stays unless
// that field is among them. An alias of another model moves to this one.
func (s *Serving) Update(ctx context.Context, name string, u apitype.ModelUpdate, caller *work.User) error {
	names := func(fields ...string) bool {
		return slices.ContainsFunc(fields, func(field string) bool { return slices.Contains(u.Fields, field) })
	}
	return s.change(ctx, name, catalog.CauseSet, func(old *catalog.Model) (def catalog.Model, err error) {
		base := old.At(old.History.Base())
		if err := checkExpected(u, base.ModelSpec); err != nil {
			return def, err
		}
		if !slices.ContainsFunc(u.Fields, catalog.IsRevised) {
			def = *old
			if def.ModelSpec, err = u.Apply(old.ModelSpec); err == nil && beginsToNeedSalt(old, &def) {
				err = s.resolver.checkRemote(ctx, &def)
			}
			return def, err
		}
		if def, err = base.Updated(u); err != nil {
			return def, err
		}
		if becomesRemote(old, &def) && !names("tenants") {
			def.Tenants = nil
		}
		if def.IsRemote() || old.IsRemote() {
			if err := cmp.Or(s.derive(ctx, &def), checkKeyStays(old.ModelSpec, def.ModelSpec, u)); err != nil {
				return def, err
			}
			return s.admit(ctx, old, def, catalog.CauseSet)
		}
		changed := base.Diff(def.ModelSpec)
		changesProgram := slices.ContainsFunc(changed, catalog.AffectsProgram) || names("command", "source", "adapter") // Its files may be new.
		if names("user") {
			def.User, err = s.Machine.resolveUser(def.ModelSpec.User, caller)
		} else if changesProgram {
			err = s.checkActsAs(def.User, caller)
		}
		becomesEmbedder := def.Kind == apitype.KindEmbedding && base.Kind != def.Kind // It may lack a pooling type.
		if err != nil || !changesProgram && !becomesEmbedder && !names("user", "gpus", "pool") {
			def, _ = catalog.Revise(now(), old, def, catalog.CauseSet)
			return def, err
		}
		if changesProgram {
			def.Revision = rand.Text()
		}
		if err := s.derive(ctx, &def); err != nil {
			return def, err
		}
		if !names("command", "source", "user", "dir", "image") && base.EditedTexts(def.Stamps) != nil { // Nobody has asked for those edits.
			def.Captured = base.Captured
		}
		return s.admit(ctx, old, def, catalog.CauseSet)
	})
}

// checkExpected refuses an update if the definition is not what its caller saw. A field that already has its new value is no
// conflict, so that an update can be sent again after a lost reply.
func checkExpected(u apitype.ModelUpdate, present apitype.ModelSpec) error {
	expected, pending := maps.Clone(u.Expected), present.Diff(u.Spec)
	maps.DeleteFunc(expected, func(key string, _ any) bool { return slices.Contains(u.Fields, key) && !slices.Contains(pending, key) })
	return expected.Check(present)
}

// checkActsAs keeps an operator from choosing what runs as another Unix user.
func (s *Serving) checkActsAs(user, caller *work.User) (err error) {
	if user != nil {
		_, err = s.Machine.resolveUser(user.Name, caller)
	}
	return err
}

// Undo reverts the last change of a model or, given a number, makes that revision the latest. allow may refuse its
// definition.
func (s *Serving) Undo(ctx context.Context, name string, number int, caller *work.User, allow func(apitype.ModelSpec) error) error {
	return s.UndoFrom(ctx, name, 0, number, caller, allow)
}

// UndoFrom is Undo for a caller who saw a revision as the latest, and must not undo a later one. 0 stands for any.
func (s *Serving) UndoFrom(ctx context.Context, name string, seen, number int, caller *work.User, allow func(apitype.ModelSpec) error) error {
	checkSeen := func(old *catalog.Model) error {
		if latest := old.History.Latest().Number; seen != 0 && seen != latest {
			return work.Conflictf("model %s has changed meanwhile (its latest revision is now %d, not %d), so nothing was undone: "+
				"look at its revisions again", name, latest, seen)
		}
		return nil
	}
	if number == 0 {
		return s.change(ctx, name, catalog.CauseUndo, func(old *catalog.Model) (catalog.Model, error) {
			if err := checkSeen(old); err != nil {
				return *old, err
			}
			def, number, err := old.Undo()
			if err == nil && number == 0 && beginsToNeedSalt(old, &def) {
				err = s.resolver.checkRemote(ctx, &def)
			}
			if err != nil || number == 0 {
				return def, err
			}
			return s.restore(ctx, old, def, number, caller, allow)
		})
	}
	return s.change(ctx, name, catalog.CauseUndo+strconv.Itoa(number), func(old *catalog.Model) (catalog.Model, error) {
		target, err := old.History.Undo(number)
		if err := cmp.Or(checkSeen(old), err); err != nil {
			return *old, err
		}
		return s.restore(ctx, old, old.At(target), number, caller, allow)
	})
}

// restore admits def, which has the definition of an earlier revision.
func (s *Serving) restore(ctx context.Context, old *catalog.Model, def catalog.Model, number int, caller *work.User,
	allow func(apitype.ModelSpec) error,
) (catalog.Model, error) {
	if err := cmp.Or(allow(def.ModelSpec), s.checkActsAs(def.User, caller)); err != nil {
		return def, err
	}
	isServed := number == old.Served().History.Latest().Number
	if err := checkRestorable(ctx, s.withoutDownloads(def.Definition), isServed); err != nil {
		return def, work.Conflictf("model %s cannot return to revision %d: %s", def.Name, number, err)
	}
	if def.Revision != "" && def.Base == "" {
		def.Revision = rand.Text()
	}
	return s.admit(ctx, old, def, catalog.CauseUndo+strconv.Itoa(number))
}

// Restart replaces a model's engines. It reads the model's files again, and forgets what was learned about it.
func (s *Serving) Restart(ctx context.Context, name string) error {
	return s.change(ctx, name, catalog.CauseRestart, func(old *catalog.Model) (catalog.Model, error) {
		if !old.NeedsEngine() {
			return *old, noEngine(old.ModelSpec)
		}
		def := old.At(old.History.Base())
		def.Revision, def.Files, def.Learned = rand.Text(), rand.Text(), nil
		if err := s.derive(ctx, &def); err != nil {
			return def, err
		}
		return s.admit(ctx, old, def, catalog.CauseRestart)
	})
}

// derive reads a candidate's files, and chooses the command for a source that needs no download.
func (s *Serving) derive(ctx context.Context, def *catalog.Model) error {
	if err := def.CheckForm(); err != nil {
		return resolve.Invalid(def.Name, err)
	}
	def.Captured = catalog.Captured{}
	filesAreHere := def.SourcePath != "" || filepath.IsAbs(def.Source) && !s.preparer.inPod(def)
	if filesAreHere && (def.LacksCommand() || def.Prepared.Expired) {
		ctx, cancel := context.WithTimeout(ctx, filesTimeout)
		defer cancel()
		p, err := s.preparer.prepare(ctx, *def, func(string) {})
		if err != nil {
			if d := s.server.DownloadOf(def.Definition); d.Path != "" && d.Path == def.SourcePath && modelfile.IsIncomplete(d.Path) {
				err = fmt.Errorf("%w; its files are gone, and gpupool models load downloads them again", err)
			}
			return resolve.Invalid(def.Name, err).In("source")
		}
		def.Prepared = p
	}
	s.resolver.capture(ctx, def, filesTimeout/4)
	return nil
}

// admit checks a candidate, and returns the model with it. A failed revision that is given again gets another trial.
func (s *Serving) admit(ctx context.Context, old *catalog.Model, def catalog.Model, cause string) (catalog.Model, error) {
	def.History = nil // The checks are for the candidate, not for a fallback.
	all, _ := catalog.ReleaseAliases(s.store.all(), def, cause)
	if err := s.resolver.check(ctx, all, affectedBy(all, def), def.Name); err != nil {
		return def, err
	}
	if cause == catalog.CauseAdd || cause == catalog.CauseSet {
		if err := cmp.Or(s.resolver.checkRequiredFlags(all, old, def), s.preparer.checkHubFit(ctx, def)); err != nil {
			return def, err
		}
	}
	if m := s.resolver.propose(nil, affectedBy(all, def)).models[def.Name]; m != nil {
		stampSnapshot(&def.Captured, m)
	}
	next, isNew := catalog.Revise(now(), old, def, cause)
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
func (s *Serving) change(ctx context.Context, name, cause string, next func(old *catalog.Model) (catalog.Model, error)) error {
	for {
		s.storeOutcomes()
		old := catalog.Find(s.store.all(), name)
		switch {
		case old == nil && cause != catalog.CauseAdd:
			return unknownModel(name)
		case old != nil && old.FromConfig && cause != catalog.CauseRestart:
			return s.store.configuredError(name)
		}
		def, err := next(old)
		if err != nil {
			return err
		}
		if cause != catalog.CauseUndo { // An undo has consumed a change instead.
			def.NoteChange(old, s.store.all())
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
func (s *Serving) compareAndSave(ctx context.Context, old *catalog.Model, def catalog.Model, cause string) (upToDate bool, err error) {
	s.store.changeMu.Lock()
	defer s.store.changeMu.Unlock()
	all, released := catalog.ReleaseAliases(s.store.all(), def, cause)
	latest := catalog.Find(all, def.Name)
	addedOrRemoved := (latest == nil) != (old == nil)
	if addedOrRemoved || latest != nil && !bytes.Equal(latest.Raw, old.Raw) {
		return false, nil
	}
	if err := s.resolver.checkDefinition(s.resolver.propose(all, affectedBy(all, def)), def.Name, true /* withAdapters */); err != nil {
		return true, err
	}
	if err := s.resolver.checkSelectors(all, def); err != nil {
		return true, err
	}
	s.reread.Delete(def.Name) // Let onDownloaded read the files of the new version again.
	// The model that gains an alias is saved first, so that the alias always names one.
	for _, x := range slices.Concat(catalog.ReturnAliases(all, def), []catalog.Model{def}, released) {
		if err := s.store.save(ctx, x); err != nil {
			return true, err
		}
	}
	return true, nil
}

// Remove deletes a model. Its engines stop once their requests have finished.
func (s *Serving) Remove(ctx context.Context, name string) error {
	defer s.syncEndpoint()
	s.store.changeMu.Lock()
	defer s.store.changeMu.Unlock()
	all := s.store.all()
	if def := catalog.Find(all, name); def != nil {
		if def.FromConfig {
			return s.store.configuredError(name)
		}
		if err := whyNeeded(def, slices.DeleteFunc(slices.Clone(all), func(x catalog.Model) bool { return x.Name == name })); err != nil {
			return err
		}
	}
	return s.store.deleteModel(ctx, name)
}
