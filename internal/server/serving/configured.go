package serving

import (
	"cmp"
	"context"
	"maps"
	"reflect"
	"slices"
	"sync"
	"time"

	"github.com/gpupool/gpupool/client/apitype"
	"github.com/gpupool/gpupool/internal/core/work"
	"github.com/gpupool/gpupool/internal/models/revision"
)

// Each model of the configuration file stands alone. One that cannot be served has a problem, which is shown on it and
// tried again, because the cause may be fixed outside gpupool: by a secret, an installation or a mount. Meanwhile it keeps
// the revision that it has.

const retryInterval = 10 * time.Second

// problem is why a configured model is not as the file says.
type problem struct {
	error
	spec apitype.ModelSpec
}

// Configured returns the models of the configuration file, as last loaded.
func (s *Serving) Configured() []apitype.ModelSpec {
	s.configMu.Lock()
	defer s.configMu.Unlock()
	return s.ConfigModels
}

// applyConfigured stores the models of the configuration file when the server starts.
func (s *Serving) applyConfigured(ctx context.Context) error {
	s.configMu.Lock()
	defer s.configMu.Unlock()
	_, _, err := s.reconcile(ctx, s.ConfigModels)
	s.isLeader = true
	s.adoptStored(ctx)
	return err
}

// Reload replaces the models of the configuration file. It fails only if they cannot be stored. A standby server keeps
// them for when it becomes the leader.
func (s *Serving) Reload(ctx context.Context, specs []apitype.ModelSpec) (changed, removed []string, err error) {
	s.configMu.Lock()
	defer s.configMu.Unlock()
	if s.ConfigModels = specs; !s.isLeader {
		return nil, nil, nil
	}
	return s.reconcile(ctx, specs)
}

// retryConfigured checks the models that the server's start had no time for, and then retries those with a problem.
func (s *Serving) retryConfigured(ctx context.Context) {
	s.warnUnstartable(ctx)
	for ticks := time.Tick(retryInterval); ; {
		select {
		case <-ctx.Done():
			return
		case <-ticks:
			s.retryProblems(ctx)
		}
	}
}

func (s *Serving) retryProblems(ctx context.Context) {
	s.configMu.Lock()
	defer s.configMu.Unlock()
	if problems := *s.problems.Load(); len(problems) > 0 {
		specs := slices.DeleteFunc(slices.Clone(s.ConfigModels), func(spec apitype.ModelSpec) bool { return problems[spec.Name] == nil })
		if _, _, err := s.reconcile(ctx, specs); err != nil && ctx.Err() == nil {
			s.Log.Error("cannot store the models of the configuration", "err", err)
		}
	}
}

func (s *Serving) warnUnstartable(ctx context.Context) {
	models, _ := s.resolveAll(s.storedModels())
	for _, d := range models {
		if !d.stored.FromConfig {
			continue
		}
		checkCtx, cancel := context.WithTimeout(ctx, filesTimeout)
		if err := s.checkFiles(checkCtx, d); err != nil && ctx.Err() == nil {
			s.configMu.Lock()
			problems := maps.Clone(*s.problems.Load())
			problems[d.Name] = cmp.Or(problems[d.Name], &problem{err, d.stored.ModelSpec})
			s.setProblems(problems)
			s.configMu.Unlock()
		}
		cancel()
	}
}

func (s *Serving) setProblems(problems map[string]*problem) {
	before := *s.problems.Swap(&problems)
	for name, p := range problems { // map order is irrelevant: the iterations are independent
		if before[name] == nil || before[name].Error() != p.Error() {
			s.Log.Warn("a model of the configuration will probably not start", "model", name, "err", p.error)
		}
	}
}

// withProblems adds the configured models that could not even be stored, so that they are listed with their problems.
func (s *Serving) withProblems(all []storedModel) ([]storedModel, map[string]*problem) {
	problems, stored := *s.problems.Load(), len(all)
	for name, p := range problems { // map order is irrelevant: sorted below
		if findByName(all, name) == nil {
			def := storedModel{definition: definition{ModelSpec: p.spec}, FromConfig: true, Created: time.Now()}
			def.Aliases = nil
			all = append(slices.Clip(all), def)
		}
	}
	if len(all) > stored {
		slices.SortFunc(all, func(a, b storedModel) int { return cmp.Compare(a.Name, b.Name) })
	}
	return all, problems
}

// entry is a model of the configuration file on its way to the journal.
type entry struct {
	storedModel
	invalid     error // it cannot be stored
	unstartable error // it must not replace a revision that may work
	recovered   bool  // its problem is gone
}

// reconcile stores some models of the file, which must include all that have a problem, and removes those that the file
// lacks. The caller holds configMu.
func (s *Serving) reconcile(ctx context.Context, specs []apitype.ModelSpec) (changed, removed []string, err error) {
	s.storeOutcomes()
	entries, problems := s.checkEntries(ctx, basesFirst(specs)), map[string]*problem{}
	s.changeMu.Lock()
	defer s.changeMu.Unlock()
	s.loadedMu.Lock() // The endpoint gets all changes together, so that an alias moves in one step.
	defer s.loadedMu.Unlock()
	all := s.storedModels()
	for _, name := range removedFromConfig(all, s.ConfigModels) {
		if i := slices.IndexFunc(all, func(x storedModel) bool { return x.Base == name && !x.FromConfig }); i >= 0 {
			problems[name] = &problem{error: work.Conflictf("model %s is the base of adapter %s: remove that first", name, all[i].Name)}
		} else if err := s.deleteModel(ctx, name); err != nil {
			return nil, nil, err
		} else {
			removed = append(removed, name)
		}
	}
	var updates []storedModel
	for _, e := range entries {
		if err := cmp.Or(e.invalid, e.unstartable); err != nil {
			problems[e.Name] = &problem{err, e.ModelSpec}
		}
		if def, differs := e.applyTo(findByName(all, e.Name)); differs {
			updates, changed = append(updates, def), append(changed, def.Name)
		}
	}
	if err := s.saveAll(ctx, updates); err != nil {
		return nil, nil, err
	}
	s.setProblems(problems)
	return changed, removed, nil
}

// checkEntries reads and checks the models, side by side so that files that hang delay no other.
func (s *Serving) checkEntries(ctx context.Context, specs []apitype.ModelSpec) []entry {
	all, entries := s.storedModels(), make([]entry, len(specs))
	var checks sync.WaitGroup
	for i, spec := range specs {
		checks.Go(func() { entries[i] = s.readEntry(ctx, spec, findByName(all, spec.Name)) })
	}
	checks.Wait()
	next := slices.DeleteFunc(slices.Clone(all), func(def storedModel) bool {
		return defines(specs, def.Name) || def.FromConfig && !defines(s.ConfigModels, def.Name)
	})
	for _, e := range entries {
		next = append(next, e.storedModel)
	}
	p, slots := s.propose(next, next /* affected */), make(chan struct{}, 8)
	for i := range entries {
		e := &entries[i]
		old, hadProblem := findByName(all, e.Name), (*s.problems.Load())[e.Name] != nil
		_, isNew := revise(old, e.storedModel, causeConfigured)
		if isNew || hadProblem || len(old.Diff(e.ModelSpec)) > 0 {
			e.invalid = cmp.Or(e.invalid, s.checkDefinition(p, e.Name, false /* withAdapters */))
		}
		// A server that starts does not wait for the files of a new model, which has nothing to lose.
		if e.invalid == nil && (hadProblem || isNew && (s.isLeader || old != nil)) {
			slots <- struct{}{}
			checks.Go(func() {
				defer func() { <-slots }()
				e.unstartable = s.check(ctx, next, affectedBy(next, e.storedModel), e.Name)
				e.recovered = hadProblem && e.unstartable == nil
			})
		}
	}
	checks.Wait()
	return entries
}

func (s *Serving) readEntry(ctx context.Context, spec apitype.ModelSpec, old *storedModel) entry {
	user, err := s.Machine.resolveUser(spec.User, &work.User{Name: "root"}) // The configuration file has root's authority.
	def := newStored(spec, user, old)
	def.FromConfig = true
	if err != nil {
		return entry{storedModel: def, invalid: err}
	}
	s.capture(ctx, &def, stampTimeout)
	if old != nil { // An entry that has not changed is read as the release that stored it did.
		same := def
		same.ReadsWrappers = old.ReadsWrappers
		if (*s.problems.Load())[spec.Name] == nil || old.Revision == "" {
			same.Revision = old.Revision
		}
		if _, isNew := revise(old, same, causeConfigured); !isNew {
			def = same
		}
	}
	return entry{storedModel: def}
}

// applyTo returns the model to store, and whether that differs from old, which may be nil.
func (e entry) applyTo(old *storedModel) (def storedModel, differs bool) {
	if old == nil {
		def, _ = revise(nil, e.storedModel, causeConfigured)
		return def, e.invalid == nil
	}
	def = *old
	switch {
	case e.invalid != nil || e.unstartable != nil && e.Base != old.Base:
		def.Tenants = e.Tenants // A restriction must not wait.
	case e.unstartable != nil:
		def.setLiveFields(e.ModelSpec)
	default:
		e.Prepared = old.Prepared // Its preparation may have ended meanwhile.
		def, differs = revise(old, e.storedModel, causeConfigured)
	}
	if e.recovered {
		def.History, _ = def.History.Retry()
		def.Revision = e.Revision
		if old.History.Latest().State != revision.Proven { // Its script may have been missing.
			def.Traced = e.Traced
		}
	}
	return def, differs || e.recovered || def.FromConfig != old.FromConfig || len(def.Diff(old.ModelSpec)) > 0 || !reflect.DeepEqual(def.Stamps, old.Stamps)
}

func (s *Serving) saveAll(ctx context.Context, updates []storedModel) error {
	const batchSize = 64 // Concurrent saves share a journal commit.
	for batch := range slices.Chunk(updates, batchSize) {
		if err := s.EnsureTenant(ctx); err != nil {
			return err
		}
		errs := make([]error, len(batch))
		var saves sync.WaitGroup
		for i, def := range batch {
			saves.Go(func() { errs[i] = s.save(ctx, def) })
		}
		saves.Wait()
		if err := cmp.Or(errs...); err != nil {
			return err
		}
	}
	return nil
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
