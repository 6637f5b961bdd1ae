package serving

import (
	"bytes"
	"cmp"
	"context"
	"crypto/rand"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"github.com/gpupool/gpupool/client/apitype"
	"github.com/gpupool/gpupool/internal/core/engine"
	"github.com/gpupool/gpupool/internal/core/work"
	"github.com/gpupool/gpupool/internal/core/work/remedy"
	"github.com/gpupool/gpupool/internal/models/catalog"
)

// store reads and writes the models in the journal.
type store struct {
	*Options
	keys     keyCipher
	onDelete func(model string, tenants []string)
	logEnds  func(ctx context.Context, model string) []catalog.LogOffset
	onSave   func(def *catalog.Model) // may complete it

	changeMu sync.Mutex // held for each read-modify-write of a model

	mu      sync.Mutex
	decoded []catalog.Model                 // sorted by name
	last    atomic.Pointer[[]catalog.Model] // decoded, for readers who cannot wait for mu
}

// all reads the stored models. The caller must not modify them.
func (st *store) all() []catalog.Model {
	st.mu.Lock()
	defer st.mu.Unlock()
	served := st.Loop.ServedModels()
	same := len(served) == len(st.decoded)
	for i := 0; same && i < len(served); i++ {
		same = bytes.Equal(served[i].Model, st.decoded[i].Raw)
	}
	if same {
		return st.decoded
	}
	all := make([]catalog.Model, 0, len(served))
	// Both lists are sorted by name. Walk them together, and decode only the definitions that have changed.
	old := st.decoded
	for _, f := range served {
		for len(old) > 0 && old[0].Name < f.Name {
			old = old[1:]
		}
		if len(old) > 0 && bytes.Equal(old[0].Raw, f.Model) {
			all = append(all, old[0])
		} else if def, err := catalog.Decode(f.Model); err == nil {
			if def.SealedKey != nil {
				def.Key = st.keys.open(def.SealedKey)
			}
			all = append(all, def)
		}
	}
	st.decoded = slices.Clip(all)
	st.last.Store(new(st.decoded))
	return st.decoded
}

func now() work.Time { return work.TimeOf(time.Now()) }

// newStored makes a candidate for the next revision of a model. old is nil for a new one.
func newStored(spec apitype.ModelSpec, user *work.User, old *catalog.Model) catalog.Model {
	if !spec.NeedsEngine() { // It runs nothing.
		user = nil
	}
	def := catalog.Model{
		Definition: catalog.Definition{ModelSpec: spec, User: user, Revision: rand.Text()},
		Created:    time.Now().UTC().Truncate(time.Second),
		Key:        rand.Text(),
	}
	if old != nil {
		def.Created = old.Created
		def.Key = old.Key
		def.Scopes = old.Scopes
		def.LogFrom = old.LogFrom
		def.SealedKey = old.SealedKey
		def.Learned = old.Learned
		def.Prepared = old.Prepared
	}
	return def
}

func (st *store) configuredError(name string) error {
	how := remedy.Remedy{Kind: remedy.EditSettings, Name: "models"}.For(remedy.Reader{Role: work.RoleAdmin, Kubernetes: st.Remote})
	return work.Conflictf("model %s is defined in the server's configuration file: %s", name, how)
}

func (st *store) save(ctx context.Context, def catalog.Model) error {
	if err := st.ensureTenant(ctx); err != nil {
		return err
	}
	if def.SealedKey == nil {
		def.SealedKey = st.keys.seal(def.Key)
	}
	if def.History.Latest().Number == 1 && catalog.Find(st.all(), def.Name) == nil {
		def.LogFrom = st.logEnds(ctx, def.Name)
	}
	def.Scopes = narrowedScopes(catalog.Find(st.all(), def.Name), &def)
	st.onSave(&def)
	b, err := catalog.Encode(def)
	if err != nil {
		return err
	}
	_, err = st.Loop.Apply(ctx, engine.SetModelDefinition{Name: def.Name, Model: b})
	return err
}

// ensureTenant creates the tenant that owns the workers and their secrets, unless it exists.
func (st *store) ensureTenant(ctx context.Context) error {
	t, exists := st.Loop.Auth().Tenants[WorkerTenant]
	if !exists {
		t = work.Tenant{Name: WorkerTenant, Source: work.FromServer}
	}
	switch t.Owner {
	case tenantOwner:
		return nil
	case "": // The tenant is new or has no owner, so it is claimed below.
	default:
		return work.Conflictf("the model endpoint needs the tenant %s, which an earlier release gave to a user of this machine (%s): "+
			"run gpupool tenants remove %[1]s. That user's new tasks belong to %[3]s",
			WorkerTenant, t.Owner, work.NamesakeTenant)
	}
	t.Owner = tenantOwner
	_, err := st.Loop.Apply(ctx, engine.SetTenant{Tenant: t})
	return err
}

func (st *store) deleteModel(ctx context.Context, name string) error {
	var tenants []string
	removed := catalog.Find(st.all(), name)
	if def := removed; def != nil {
		if base := catalog.Find(st.all(), def.Base); base != nil && len(def.Tenants) == 0 { // An adapter inherits them.
			def = base
		}
		tenants = def.Tenants
	}
	_, err := st.Loop.Apply(ctx, engine.SetModelDefinition{Name: name}) // Without a definition, this deletes the model.
	if err == nil {
		st.onDelete(name, tenants)
	}
	if err == nil && removed != nil {
		st.removeDiskCache(*removed)
	}
	return err
}

// amend saves a model if edit reports that it has changed it.
func (st *store) amend(name string, edit func(*catalog.Model) bool) {
	if err := st.tryAmend(context.Background(), name, edit); err != nil {
		st.Log.Warn("cannot store what was learned about a model", "model", name, "err", err)
	}
}

// tryAmend is amend for a caller who depends on the change.
func (st *store) tryAmend(ctx context.Context, name string, edit func(*catalog.Model) bool) error {
	st.changeMu.Lock()
	defer st.changeMu.Unlock()
	old := catalog.Find(st.all(), name)
	if old == nil {
		return nil
	}
	def := *old
	if !edit(&def) {
		return nil
	}
	ctx, cancel := context.WithTimeout(ctx, filesTimeout)
	defer cancel()
	return st.save(ctx, def)
}

func (st *store) saveAll(ctx context.Context, updates []catalog.Model) error {
	const batchSize = 64 // Concurrent saves share a journal commit.
	for batch := range slices.Chunk(updates, batchSize) {
		if err := st.ensureTenant(ctx); err != nil {
			return err
		}
		errs := make([]error, len(batch))
		var saves sync.WaitGroup
		for i, def := range batch {
			saves.Go(func() { errs[i] = st.save(ctx, def) })
		}
		saves.Wait()
		if err := cmp.Or(errs...); err != nil {
			return err
		}
	}
	return nil
}
