package serving

import (
	"cmp"
	"context"
	"slices"
	"time"

	"github.com/gpupool/gpupool/client/apitype"
	"github.com/gpupool/gpupool/internal/core/work"
	"github.com/gpupool/gpupool/internal/models/catalog"
	"github.com/gpupool/gpupool/internal/models/endpoint"
	"github.com/gpupool/gpupool/internal/models/resolve"
)

// filesTimeout limits the time to read and check a model's files when it is added.
const filesTimeout = 20 * time.Second

// proposal is a set of model changes awaiting validation. models and unusable cover at least the changed models, their
// base models and their LoRA adapters.
type proposal struct {
	all      []catalog.Model // for name conflicts; may hold the old version of a changed model
	affected []catalog.Model
	models   map[string]*resolve.Model
	unusable map[string]error
}

// propose resolves the affected models without storing them, so that they can be checked.
func (rs *resolver) propose(all, affected []catalog.Model) proposal {
	models, unusable := rs.resolveAll(affected)
	p := proposal{all, affected, make(map[string]*resolve.Model, len(models)), unusable}
	for _, d := range models {
		p.models[d.Name] = d
	}
	return p
}

// affectedBy returns a changed model, with its base or its adapters.
func affectedBy(all []catalog.Model, def catalog.Model) []catalog.Model {
	def.Raw = nil // Without its stored encoding it misses the cache, and is resolved again.
	affected := []catalog.Model{def}
	for i := range all {
		if x := &all[i]; x.Name != def.Name && (x.Name == def.Base || x.Base == def.Name) {
			affected = append(affected, *x)
		}
	}
	return affected
}

// check fails if one of the named models could never serve a request. It waits until their files, and those of their
// adapters, have been read. affected holds these models with their bases and adapters, and all holds every model.
func (rs *resolver) check(ctx context.Context, all, affected []catalog.Model, names ...string) error {
	ctx, cancel := context.WithTimeout(ctx, filesTimeout)
	defer cancel()

	p := rs.propose(all, affected)
	waited := false
	for _, d := range p.models {
		if d.Files.IsPending() && (slices.Contains(names, d.Name) || slices.Contains(names, d.Base)) {
			waited = true
			if !awaitRead(ctx, d.Files) {
				return rs.waitError(d.Stored)
			}
		}
	}
	if waited { // Resolve the models again, now with their file metadata.
		p = rs.propose(all, affected)
	}

	for _, name := range names {
		if err := rs.checkDefinition(p, name, true /* withAdapters */); err != nil {
			return err
		}
		var err error
		if m := p.models[name]; m != nil { // A selector has no files.
			err = rs.checkFiles(ctx, m)
		} else if def := catalog.Find(affected, name); def.IsRemote() {
			err = rs.checkRemote(ctx, def)
		}
		if err != nil {
			return err
		}
	}
	return nil
}

// checkFiles refuses a model that would not start on this machine as it is now.
func (rs *resolver) checkFiles(ctx context.Context, d *resolve.Model) error {
	err, responds := within(ctx, filesTimeout, func() error { return cmp.Or(d.CheckFit(rs.server), rs.checkStart(ctx, d)) })
	if !responds {
		return rs.waitError(d.Stored)
	}
	return err
}

// checkDefinition runs the checks that need no files, optionally including the model's adapters.
func (rs *resolver) checkDefinition(p proposal, name string, withAdapters bool) error {
	if err := p.unusable[name]; err != nil {
		return err
	}
	m := p.models[name]
	if m == nil {
		return p.checkForm(catalog.Find(p.affected, name))
	}
	if withAdapters {
		if err := p.checkAdapters(m); err != nil {
			return err
		}
	}
	if m.Base == "" {
		if err := work.ValidateCommand(m.Stored.Command, m.Launching.Env); err != nil {
			return err
		}
	}
	if err := p.checkNames(&m.Stored); err != nil {
		return err
	}
	if len(m.NodeSelector) > 0 && rs.Pods == nil {
		return work.Invalidf("model %s has a node selector, which needs Kubernetes, and this server runs on one machine: leave it out", name)
	}
	spec := rs.pool.spec(endpoint.Submission{Class: m.Scheduling.Workers})
	spec.Pool = rs.Loop.PoolOrFirst(spec.Pool)
	return rs.Loop.CheckFeasible(&spec)
}

// checkForm is checkDefinition for a selector or a remote model. checkTargets and checkRemote do the rest.
func (p proposal) checkForm(def *catalog.Model) error {
	if err := def.CheckForm(); err != nil {
		return resolve.Invalid(def.Name, err)
	}
	if i := slices.IndexFunc(p.all, func(x catalog.Model) bool { return x.Base == def.Name && x.Name != def.Name }); i >= 0 {
		return work.Conflictf("model %s is the base of adapter %s, so it cannot be a selector or remote: remove that first", def.Name, p.all[i].Name)
	}
	return p.checkNames(def)
}

// checkNames refuses a name or alias that another model has, and a new name that a URL's path cannot hold.
func (p proposal) checkNames(def *catalog.Model) error {
	if apitype.IsDotSegment(def.Name) && catalog.Find(p.all, def.Name) == nil {
		return work.Invalidf("expected a name that can be part of a URL, got %q: choose another", def.Name).In("name")
	}
	names := def.Names()
	for i := range p.all {
		other := &p.all[i]
		if other.FromConfig && def.FromConfig || other.Name == def.Name {
			// Conflicts within the configuration file were checked when it was loaded.
			continue
		}
		for _, candidate := range names {
			if candidate == other.Name || slices.Contains(other.Aliases, candidate) {
				return work.Conflictf("%q already names model %s: give another name or alias; models set --alias moves an alias", candidate, other.Name).In("name")
			}
		}
	}
	return nil
}

// checkAdapters rejects a base model that is no longer compatible with its LoRA adapters.
//
// The engine's command may load adapters too. If the engine's adapters are fixed at start, an alias must not have the
// name of one of those: requests for the alias would reach the base model, not the adapter.
func (p proposal) checkAdapters(m *resolve.Model) error {
	for i := range p.all {
		x := &p.all[i]
		if x.Base != m.Name || x.Name == m.Name {
			continue
		}
		err := p.unusable[x.Name]
		if adapter := p.models[x.Name]; adapter != nil {
			err = adapter.Files.FatalErr()
		}
		if err != nil {
			return work.Conflictf("model %s would not suit its adapter %s, so remove that first: %s", m.Name, x.Name, err)
		}
	}
	for _, a := range m.Options.StaticAdapters {
		if m.EngineKind.LoRAFixedAtStart && slices.Contains(m.Aliases, a.Name) {
			return work.Invalidf(
				"the alias %s does not select the adapter %s in %s: add it with gpupool models add %s --base %s --adapter %s",
				a.Name, a.Path, m.Engine, a.Name, m.Name, a.Path)
		}
	}
	return nil
}
