package serving

import (
	"bytes"
	"context"
	"crypto/rand"
	"encoding/json"
	"slices"
	"strings"
	"time"

	"github.com/gpupool/gpupool/client/apitype"
	"github.com/gpupool/gpupool/internal/core/engine"
	"github.com/gpupool/gpupool/internal/core/work"
	"github.com/gpupool/gpupool/internal/models/control"
)

// storedModel is a model's definition as it is stored in the journal. The JSON keys are persisted; do not rename them.
//
// Three fields concern the Unix user of the model's engines. ModelSpec.User is the name that the definition asks for,
// UserName is the stored copy of that name, and User is the account that the server resolved.
type storedModel struct {
	apitype.ModelSpec
	UserName string `json:"user_name,omitempty"` // holds ModelSpec.User, whose JSON key is shadowed by User below

	Created    time.Time  `json:"created"`
	SealedKey  []byte     `json:"sealed_key,omitempty"` // the encrypted API key of its engines, which outlive the server
	Key        string     `json:"key,omitempty"`        // SealedKey decrypted; save omits it, but old records have it
	User       *work.User `json:"user,omitempty"`       // the Unix user of its engines; nil is the default
	FromConfig bool       `json:"fixed,omitempty"`      // defined in the configuration file

	// Revision changes whenever the model is added again, so that its files are read again. Models
	// stored by earlier releases have none.
	Revision string `json:"revision,omitempty"`

	// ReadsWrappers is false if release 0.5.0 or earlier stored the model. Its command is then read as that release did,
	// so that an upgrade restarts no engine.
	ReadsWrappers bool `json:"reads_wrappers,omitempty"`

	// Files is the stamp of its weights when the definition was given; see stampFiles. A configured model that an earlier
	// release stored has none. It gets FirstFiles instead, which is no part of its launch, so that no engine restarts.
	Files      string `json:"files,omitempty"`
	FirstFiles string `json:"first_files,omitempty"`
	control.Revisions[revision]

	Prepared *prepared      `json:"prepared,omitempty"`
	Learned  *learnedRecord `json:"learned,omitempty"`

	raw json.RawMessage // the encoded record; nil if it is not stored yet
}

func (s *Serving) decode(raw json.RawMessage) (def storedModel, err error) {
	if err := json.Unmarshal(raw, &def); err != nil {
		return def, err
	}
	def.ModelSpec.User = def.UserName
	def.raw = raw
	if def.SealedKey != nil {
		def.Key = s.keys.open(def.SealedKey)
	}
	return def, nil
}

func findByName(all []storedModel, name string) *storedModel {
	for i := range all {
		if all[i].Name == name {
			return &all[i]
		}
	}
	return nil
}

// newStored makes the next revision of a model. old is nil for a new one.
func newStored(spec apitype.ModelSpec, user *work.User, old *storedModel) storedModel {
	def := storedModel{
		ModelSpec:     spec,
		ReadsWrappers: true,
		Created:       time.Now().UTC().Truncate(time.Second),
		Key:           rand.Text(),
		User:          user,
		Revision:      rand.Text(),
	}
	if old != nil {
		def.Created = old.Created
		def.Key = old.Key
		def.SealedKey = old.SealedKey
		def.Learned = old.Learned
		def.Files = old.Files
		def.Prepared = old.Prepared
	}
	return def
}

func configuredError(name string) error {
	return work.Conflictf("model %s is defined in the server's configuration file: change it there, and send the server SIGHUP", name)
}

// Put adds a model, or replaces its definition. caller is nil unless it is a user of this machine.
func (s *Serving) Put(ctx context.Context, spec apitype.ModelSpec, caller *work.User) error {
	return s.change(ctx, spec.Name, func(old *storedModel) (def storedModel, checkFiles bool, err error) {
		user, err := s.Machine.resolveUser(spec.User, caller)
		def = newStored(spec, user, old)
		def.expirePrepared()
		if old != nil && spec.Tenants == nil { // Forgetting a flag must not open the model to everyone.
			def.Tenants = old.Tenants
		}
		return def, true /* checkFiles */, err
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
	return s.check(ctx, all, affectedBy(all, newStored(spec, user, nil)), spec.Name)
}

// Update changes some fields of a model. Its Unix user stays unless that field is among them.
func (s *Serving) Update(ctx context.Context, name string, u apitype.ModelUpdate, caller *work.User) error {
	return s.change(ctx, name, func(old *storedModel) (def storedModel, checkFiles bool, err error) {
		if old == nil {
			return def, false, unknownModel(name)
		}
		def = *old
		def.Revisions = control.Revisions[revision]{} // The checks are for the new definition, not its fallback.
		if def.ModelSpec, err = u.Apply(old.ModelSpec); err != nil {
			return def, false, err
		}
		if slices.Contains(u.Fields, "source") {
			def.expirePrepared()
		} else if len(def.Command) > 0 && !strings.HasPrefix(def.Command[0], "-") { // A whole command replaces a source.
			def.Source = ""
		}
		changed := old.Diff(def.ModelSpec)
		changesProgram := slices.ContainsFunc(changed, affectsProgram) || slices.Contains(u.Fields, "command") // Its files may be new.
		switch {
		case slices.Contains(u.Fields, "user"):
			def.User, err = s.Machine.resolveUser(def.ModelSpec.User, caller)
		case changesProgram && def.User != nil:
			// Check that the caller may act as the model's user. Otherwise any operator could run a command as that
			// user.
			_, err = s.Machine.resolveUser(def.User.Name, caller)
		}
		if changesProgram {
			def.Revision, def.ReadsWrappers = rand.Text(), true
		}
		checkFiles = changesProgram || slices.Contains(u.Fields, "user") || slices.Contains(changed, "gpus")
		return def, checkFiles, err
	})
}

// change is a read-modify-write of one model. next gets the stored version, or nil, and returns the new version and
// whether its files must be checked. File checks may hang, so they run without a lock, and change starts over if the
// model was modified meanwhile.
//
// change also updates the inference endpoint, because the caller may send a request before Run has seen the new
// version.
func (s *Serving) change(ctx context.Context, name string, next func(old *storedModel) (def storedModel, checkFiles bool, err error)) error {
	for {
		all := s.storedModels()
		old := findByName(all, name)
		if old != nil && old.FromConfig {
			return configuredError(name)
		}
		def, checkFiles, err := next(old)
		if err == nil && checkFiles {
			err = s.check(ctx, all, affectedBy(all, def), name)
		}
		if err != nil {
			return err
		}
		if m := s.propose(nil, affectedBy(all, def)).models[name]; checkFiles && m != nil {
			stampCtx, cancel := context.WithTimeout(ctx, filesTimeout)
			def.Files = stampFiles(stampCtx, def.ModelSpec, m.files.Path)
			cancel()
		}
		def.follow(old)
		if upToDate, err := s.compareAndSave(ctx, old, def); upToDate {
			s.syncEndpoint()
			return err
		}
	}
}

// compareAndSave validates and saves a model, like a compare-and-swap: if old is no longer the stored version, it does
// nothing and upToDate is false, so the caller must start over. If upToDate is true, err says whether the model was
// saved.
func (s *Serving) compareAndSave(ctx context.Context, old *storedModel, def storedModel) (upToDate bool, err error) {
	s.changeMu.Lock()
	defer s.changeMu.Unlock()
	all := s.storedModels()
	latest := findByName(all, def.Name)
	addedOrRemoved := (latest == nil) != (old == nil)
	if addedOrRemoved || latest != nil && !bytes.Equal(latest.raw, old.raw) {
		return false, nil
	}
	if err := s.checkDefinition(s.propose(all, affectedBy(all, def)), def.Name, true /* withAdapters */); err != nil {
		return true, err
	}
	s.reread.Delete(def.Name) // Let onDownloaded read the files of the new version again.
	return true, s.save(ctx, def)
}

func (s *Serving) save(ctx context.Context, def storedModel) error {
	if err := s.EnsureTenant(ctx); err != nil {
		return err
	}
	if def.SealedKey == nil {
		def.SealedKey = s.keys.seal(def.Key)
	}
	def.UserName = def.ModelSpec.User
	def.Key = "" // Only the encrypted key is stored.
	b, err := json.Marshal(def)
	if err != nil {
		return err
	}
	_, err = s.Loop.Apply(ctx, engine.SetModelDefinition{Name: def.Name, Model: b})
	return err
}

// EnsureTenant creates the tenant that owns the workers and their secrets, unless it exists.
func (s *Serving) EnsureTenant(ctx context.Context) error {
	t, exists := s.Loop.Auth().Tenants[WorkerTenant]
	if !exists {
		t = work.Tenant{Name: WorkerTenant, Source: work.FromServer}
	}
	switch t.Owner {
	case tenantOwner:
		return nil
	case "": // The tenant is new or has no owner, so it is claimed below.
	default:
		return work.Conflictf("the model endpoint needs the tenant %s, which belongs to a user of this machine (%s): "+
			"remove that tenant, or assign tenants by group (auth.users.tenant)",
			WorkerTenant, t.Owner)
	}
	t.Owner = tenantOwner
	_, err := s.Loop.Apply(ctx, engine.SetTenant{Tenant: t})
	return err
}

// Remove deletes a model. Its engines stop once their requests have finished.
func (s *Serving) Remove(ctx context.Context, name string) error {
	defer s.syncEndpoint()
	s.changeMu.Lock()
	defer s.changeMu.Unlock()
	for _, def := range s.storedModels() {
		if def.Base == name {
			return work.Conflictf("model %s is the base of adapter %s: remove that first", name, def.Name)
		}
		if def.Name == name && def.FromConfig {
			return configuredError(name)
		}
	}
	return s.deleteModel(ctx, name)
}

func (s *Serving) deleteModel(ctx context.Context, name string) error {
	_, err := s.Loop.Apply(ctx, engine.SetModelDefinition{Name: name}) // Without a definition, this deletes the model.
	if err == nil {
		s.usage.archiveModel(name)
	}
	return err
}
