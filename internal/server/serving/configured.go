package serving

import (
	"cmp"
	"context"
	"maps"
	"reflect"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"github.com/gpupool/gpupool/client/apitype"
	"github.com/gpupool/gpupool/internal/core/work"
	"github.com/gpupool/gpupool/internal/models/catalog"
	"github.com/gpupool/gpupool/internal/models/revision"
)

// Each model of the configuration file stands alone. One that cannot be served has a problem, which is shown on it and
// tried again, because the cause may be fixed outside gpupool: by a secret, an installation or a mount. Meanwhile it keeps
// the revision that it has.

const retryInterval = 10 * time.Second

// ConfigFile is what the configuration file says of models.
type ConfigFile struct {
	Models []apitype.ModelSpec
	// Refused has the entries that are not valid, by name. Their models stay as they are. The name "" stands for an entry
	// whose name cannot be read, which may be that of any model.
	Refused map[string]error
}

// problem is why a configured model is not as the file says.
type problem struct {
	error
	spec apitype.ModelSpec
}

// reloader keeps the stored models as the configuration file defines them.
type reloader struct {
	*Options
	store         *store
	resolver      *resolver
	flushOutcomes func()                  // stores what the engines have shown so far
	holdChanges   func() (publish func()) // see Serving.holdChanges

	problems atomic.Pointer[map[string]*problem] // by model

	mu       sync.Mutex // guards ConfigModels, RefusedModels and isLeader, and is taken before store.changeMu
	isLeader bool       // applyConfigured has been called
}

func (rl *reloader) configured() ConfigFile {
	rl.mu.Lock()
	defer rl.mu.Unlock()
	return ConfigFile{rl.ConfigModels, rl.RefusedModels}
}

// applyConfigured stores the models of the configuration file when the server starts.
func (rl *reloader) applyConfigured(ctx context.Context) error {
	rl.mu.Lock()
	defer rl.mu.Unlock()
	_, _, err := rl.reconcile(ctx, rl.ConfigModels)
	rl.isLeader = true
	rl.adoptStored(ctx)
	return err
}

// reload implements Serving.Reload.
func (rl *reloader) reload(ctx context.Context, file ConfigFile) (changed, removed []string, err error) {
	rl.mu.Lock()
	defer rl.mu.Unlock()
	if rl.ConfigModels, rl.RefusedModels = file.Models, file.Refused; !rl.isLeader {
		return nil, nil, nil
	}
	return rl.reconcile(ctx, file.Models)
}

// retryConfigured checks the models that the server's start had no time for, and then retries those with a problem.
func (rl *reloader) retryConfigured(ctx context.Context) {
	rl.warnUnstartable(ctx)
	for ticks := time.Tick(retryInterval); ; {
		select {
		case <-ctx.Done():
			return
		case <-ticks:
			rl.retryProblems(ctx)
		}
	}
}

func (rl *reloader) retryProblems(ctx context.Context) {
	rl.mu.Lock()
	defer rl.mu.Unlock()
	if problems := *rl.problems.Load(); len(problems) > 0 {
		specs := slices.DeleteFunc(slices.Clone(rl.ConfigModels), func(spec apitype.ModelSpec) bool { return problems[spec.Name] == nil })
		if _, _, err := rl.reconcile(ctx, specs); err != nil && ctx.Err() == nil {
			rl.Log.Error("cannot store the models of the configuration", "err", err)
		}
	}
}

func (rl *reloader) warnUnstartable(ctx context.Context) {
	check := func(def *catalog.Model, run func(context.Context) error) {
		if !def.FromConfig {
			return
		}
		checkCtx, cancel := context.WithTimeout(ctx, filesTimeout)
		defer cancel()
		if err := run(checkCtx); err != nil && ctx.Err() == nil {
			rl.mu.Lock()
			defer rl.mu.Unlock()
			problems := maps.Clone(*rl.problems.Load())
			problems[def.Name] = cmp.Or(problems[def.Name], &problem{err, def.ModelSpec})
			rl.setProblems(problems)
		}
	}
	stored := rl.store.all()
	var remotes sync.WaitGroup
	defer remotes.Wait()
	for _, def := range stored {
		if def.IsRemote() {
			remotes.Go(func() { check(&def, func(ctx context.Context) error { return rl.resolver.checkRemote(ctx, &def) }) })
		}
	}
	models, _ := rl.resolver.resolveAll(stored)
	for _, d := range models {
		check(&d.Stored, func(ctx context.Context) error { return rl.resolver.checkFiles(ctx, d) })
	}
}

func (rl *reloader) setProblems(problems map[string]*problem) {
	before := *rl.problems.Swap(&problems)
	for name, p := range problems { // map order is irrelevant: the iterations are independent
		if before[name] == nil || before[name].Error() != p.Error() {
			rl.Log.Warn("a model of the configuration will probably not start", "model", name, "err", p.error)
		}
	}
}

// withProblems adds the configured models that could not even be stored, so that they are listed with their problems.
func (l listing) withProblems() ([]catalog.Model, map[string]*problem) {
	all, problems, stored := l.models, l.problems, len(l.models)
	for name, p := range problems { // map order is irrelevant: sorted below
		if catalog.Find(all, name) == nil {
			def := catalog.Model{Definition: catalog.Definition{ModelSpec: p.spec}, FromConfig: true, Created: time.Now()}
			def.Aliases = nil
			all = append(slices.Clip(all), def)
		}
	}
	if len(all) > stored {
		slices.SortFunc(all, func(a, b catalog.Model) int { return cmp.Compare(a.Name, b.Name) })
	}
	return all, problems
}

// entry is a model of the configuration file on its way to the journal.
type entry struct {
	catalog.Model
	invalid     error // it cannot be stored
	unstartable error // it must not replace a revision that may work
	recovered   bool  // its problem is gone
}

// reconcile stores some models of the file, which must include all that have a problem, and removes those that the file
// lacks. The caller holds rl.mu.
func (rl *reloader) reconcile(ctx context.Context, specs []apitype.ModelSpec) (changed, removed []string, err error) {
	rl.flushOutcomes()
	entries, problems := rl.checkEntries(ctx, basesFirst(specs)), map[string]*problem{}
	rl.store.changeMu.Lock()
	defer rl.store.changeMu.Unlock()
	publish := rl.holdChanges() // The endpoint gets all changes together, so that an alias moves in one step.
	defer publish()
	all := rl.store.all()
	for name, err := range rl.RefusedModels { // map order is irrelevant: the iterations are independent
		if name != "" {
			problems[name] = &problem{err, apitype.ModelSpec{Name: name}}
		}
	}
	var updates []catalog.Model
	for _, e := range entries {
		if err := cmp.Or(e.invalid, e.unstartable); err != nil {
			problems[e.Name] = &problem{err, e.ModelSpec}
		}
		if def, differs := e.applyTo(catalog.Find(all, e.Name)); differs {
			updates, changed = append(updates, def), append(changed, def.Name)
		}
	}
	removed = rl.removable(catalog.With(all, updates...), problems)
	for _, name := range removed {
		if err := rl.store.deleteModel(ctx, name); err != nil {
			return nil, nil, err
		}
	}
	slices.Sort(removed)
	if err := rl.store.saveAll(ctx, updates); err != nil {
		return nil, nil, err
	}
	for _, warning := range keyWarnings(all, rl.store.all(), rl.Loop.Auth().Tokens.All()) {
		rl.Log.Warn(warning)
	}
	rl.setProblems(problems)
	return changed, removed, nil
}

// checkEntries reads and checks the models, side by side so that files that hang delay no other.
func (rl *reloader) checkEntries(ctx context.Context, specs []apitype.ModelSpec) []entry {
	all, entries := rl.store.all(), make([]entry, len(specs))
	var checks sync.WaitGroup
	for i, spec := range specs {
		checks.Go(func() { entries[i] = rl.readEntry(ctx, spec, catalog.Find(all, spec.Name)) })
	}
	checks.Wait()
	next := slices.DeleteFunc(slices.Clone(all), func(def catalog.Model) bool {
		return defines(specs, def.Name) || rl.isRemoved(def)
	})
	for _, e := range entries {
		next = append(next, e.Model)
	}
	p, slots := rl.resolver.propose(next, next /* affected */), make(chan struct{}, 8)
	checkSelectorEntries(entries, all, next, p)
	for i := range entries {
		e := &entries[i]
		old, hadProblem := catalog.Find(all, e.Name), (*rl.problems.Load())[e.Name] != nil
		_, isNew := catalog.Revise(now(), old, e.Model, catalog.CauseConfigured)
		if isNew || hadProblem || len(old.Diff(e.ModelSpec)) > 0 {
			e.invalid = cmp.Or(e.invalid, rl.resolver.checkDefinition(p, e.Name, false /* withAdapters */))
		}
		mayLackTemplate := (old == nil || !slices.Equal(old.Command, e.Command)) && p.lacksTemplate(e.Name)
		mayLackFlag := mayLackTemplate || !keepsPooling(old, e.Model) && p.mayLackPooling(e.Name) // Its files decide.
		// A server that starts does not wait for the files of any other new model, which has nothing to lose.
		needsRemote := old != nil && beginsToNeedSalt(old, &e.Model)
		if e.invalid == nil && (hadProblem || mayLackFlag || needsRemote || isNew && (rl.isLeader || old != nil)) {
			slots <- struct{}{}
			checks.Go(func() {
				defer func() { <-slots }()
				e.unstartable = rl.resolver.check(ctx, next, affectedBy(next, e.Model), e.Name)
				if mayLackFlag {
					e.invalid = rl.resolver.checkRequiredFlags(next, old, e.Model)
				}
				e.recovered = hadProblem && cmp.Or(e.invalid, e.unstartable) == nil
			})
		}
	}
	checks.Wait()
	return entries
}

// checkSelectorEntries is checkSelectors for the file. The selectors come first, because one that is refused keeps the
// targets that it has.
func checkSelectorEntries(entries []entry, all, next []catalog.Model, p proposal) {
	if !slices.ContainsFunc(slices.Concat(all, next), func(def catalog.Model) bool { return def.IsSelector() }) {
		return
	}
	var kept []catalog.Model
	for i := range entries {
		e, old := &entries[i], catalog.Find(all, entries[i].Name)
		if e.invalid == nil && e.IsSelector() {
			e.invalid = cmp.Or(p.checkForm(&e.Model), checkTargets(old, &e.Model, next, p.models))
		}
		if e.invalid != nil && old != nil && old.IsSelector() {
			kept = append(kept, *old)
		}
	}
	next = catalog.With(next, kept...)
	for i := range entries {
		e := &entries[i]
		e.invalid = cmp.Or(e.invalid, checkTargeted(catalog.Find(all, e.Name), &e.Model, next, p.models))
	}
}

func (rl *reloader) readEntry(ctx context.Context, spec apitype.ModelSpec, old *catalog.Model) entry {
	user, err := rl.Machine.resolveUser(spec.User, &work.User{Name: "root"}) // The configuration file has root's authority.
	def := newStored(spec, user, old)
	def.FromConfig = true
	if err != nil {
		return entry{Model: def, invalid: err}
	}
	rl.resolver.capture(ctx, &def, stampTimeout)
	if old != nil { // An entry that has not changed is read as the release that stored it did.
		same := def
		if (*rl.problems.Load())[spec.Name] == nil || old.Revision == "" {
			same.Revision = old.Revision
		}
		if _, isNew := catalog.Revise(now(), old, same, catalog.CauseConfigured); !isNew {
			def = same
		}
	}
	return entry{Model: def}
}

// applyTo returns the model to store, and whether that differs from old, which may be nil.
func (e entry) applyTo(old *catalog.Model) (def catalog.Model, differs bool) {
	if old == nil {
		def, _ = catalog.Revise(now(), nil, e.Model, catalog.CauseConfigured)
		return def, e.invalid == nil
	}
	def = *old
	switch {
	case def.IsRemote() && cmp.Or(e.invalid, e.unstartable) != nil:
		narrowRemote(&def, e.ModelSpec)
	case e.invalid != nil || e.unstartable != nil && !e.SameForm(&old.Definition):
		def.Tenants = e.Tenants // A restriction must not wait.
	case e.unstartable != nil:
		def.SetLiveFields(e.ModelSpec)
	default:
		e.Prepared = old.Prepared // Its preparation may have ended meanwhile.
		e.Scopes = old.Scopes     // And somebody may have called it.
		def, differs = catalog.Revise(now(), old, e.Model, catalog.CauseConfigured)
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

func defines(specs []apitype.ModelSpec, name string) bool {
	for i := range specs { // They are large, so they are not copied.
		if specs[i].Name == name {
			return true
		}
	}
	return false
}

// removable names the configured models that the file no longer has. One that another model still needs stays, and gets
// a problem. all holds the models with the file's other changes.
func (rl *reloader) removable(all []catalog.Model, problems map[string]*problem) (names []string) {
	var rest, doomed []catalog.Model
	for _, def := range all {
		if rl.isRemoved(def) {
			doomed = append(doomed, def)
			continue
		}
		if def.FromConfig { // An adapter of the file does not keep its base. It gets a problem of its own.
			def.Base = ""
		}
		rest = append(rest, def)
	}
	// Adapters go first, since one that stays keeps its base, and one that goes may have only its base's tenants.
	slices.SortStableFunc(doomed, func(a, b catalog.Model) int { return min(len(b.Base), 1) - min(len(a.Base), 1) })
	for _, def := range doomed {
		if err := whyNeeded(&def, rest); err != nil {
			problems[def.Name], rest = &problem{error: err}, append(rest, def)
		} else {
			names = append(names, def.Name)
		}
	}
	return names
}

func (rl *reloader) isRemoved(def catalog.Model) bool {
	mayBeRefused := rl.RefusedModels[def.Name] != nil || rl.RefusedModels[""] != nil
	return def.FromConfig && !defines(rl.ConfigModels, def.Name) && !mayBeRefused
}

// basesFirst sorts base models, whose Base is empty, before LoRA adapters, and otherwise keeps the order.
func basesFirst(specs []apitype.ModelSpec) []apitype.ModelSpec {
	return slices.SortedStableFunc(slices.Values(specs), func(a, b apitype.ModelSpec) int {
		return min(len(a.Base), 1) - min(len(b.Base), 1)
	})
}

// adoptStored completes the models that earlier releases stored: it encrypts their engines' keys, and notes their files
// as they are now, so that a later edit is seen. The engines keep running.
func (rl *reloader) adoptStored(ctx context.Context) {
	var adoptions sync.WaitGroup
	for _, def := range rl.store.all() {
		if def.SealedKey == nil || def.Stamps == nil {
			adoptions.Go(func() {
				rl.resolver.capture(ctx, &def, stampTimeout)
				rl.store.amend(def.Name, func(latest *catalog.Model) bool { return latest.AdoptFiles(def.Definition) || latest.SealedKey == nil })
			})
		}
	}
	adoptions.Wait()
}
