package serving

import (
	"bytes"
	"context"
	"crypto/rand"
	"encoding/json"
	"slices"
	"time"

	"github.com/gpupool/gpupool/client/apitype"
	"github.com/gpupool/gpupool/internal/core/engine"
	"github.com/gpupool/gpupool/internal/core/work"
)

// stored is a model as the journal has it.
type stored struct {
	apitype.ModelSpec
	UserName string `json:"user_name,omitempty"` // ModelSpec.User, whose key this record has always used for User

	Created   time.Time  `json:"created"`
	SealedKey []byte     `json:"sealed_key,omitempty"` // the API key of its engines, which outlive the server
	Key       string     `json:"key,omitempty"`        // the same in clear text, which only earlier releases stored
	User      *work.User `json:"user,omitempty"`       // their Unix user; nil is the default
	Fixed     bool       `json:"fixed,omitempty"`      // it is in the configuration

	// Revision changes whenever the model is added again, so that its files are read again. Models
	// stored by earlier releases have none.
	Revision string `json:"revision,omitempty"`

	Learned *learned `json:"learned,omitempty"`

	raw json.RawMessage // the record; nil for one that is only proposed
}

func (s *Serving) decode(raw json.RawMessage) (k stored, err error) {
	if err := json.Unmarshal(raw, &k); err != nil {
		return k, err
	}
	k.ModelSpec.User, k.raw = k.UserName, raw
	if k.SealedKey != nil {
		k.Key = s.seal.open(k.SealedKey)
	}
	return k, nil
}

func named(all []stored, name string) *stored {
	for i := range all {
		if all[i].Name == name {
			return &all[i]
		}
	}
	return nil
}

// newStored makes the next revision of a model. old is nil for a new one.
func newStored(spec apitype.ModelSpec, user *work.User, old *stored) stored {
	k := stored{ModelSpec: spec, Created: time.Now().UTC().Truncate(time.Second), Key: rand.Text(), User: user, Revision: rand.Text()}
	if old != nil {
		k.Created = old.Created
		k.Key = old.Key
		k.SealedKey = old.SealedKey
		k.Learned = old.Learned
	}
	return k
}

func configuredError(name string) error {
	return work.Errorf(work.CodeConflict, "model %s is defined in the server's configuration file: change it there, and send the server SIGHUP", name)
}

// Put adds a model, or replaces its definition. caller is nil unless it is a user of this machine.
func (s *Serving) Put(ctx context.Context, spec apitype.ModelSpec, caller *work.User) error {
	return s.change(ctx, spec.Name, func(old *stored) (k stored, checkFiles bool, err error) {
		user, err := s.Machine.resolveUser(spec.User, caller)
		return newStored(spec, user, old), true, err
	})
}

// Check returns the error that Put would, and changes nothing.
func (s *Serving) Check(ctx context.Context, spec apitype.ModelSpec, caller *work.User) error {
	all := s.all()
	if old := named(all, spec.Name); old != nil && old.Fixed {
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
	return s.change(ctx, name, func(old *stored) (k stored, checkFiles bool, err error) {
		if old == nil {
			return k, false, unknownModel(name)
		}
		k = *old
		if k.ModelSpec, err = u.Apply(old.ModelSpec); err != nil {
			return k, false, err
		}
		changed := old.Diff(k.ModelSpec)
		changesProgram := slices.ContainsFunc(changed, affectsProgram)
		switch {
		case slices.Contains(u.Fields, "user"):
			k.User, err = s.Machine.resolveUser(k.ModelSpec.User, caller)
		case changesProgram && k.User != nil: // Otherwise any operator could run a command as that user.
			_, err = s.Machine.resolveUser(k.User.Name, caller)
		}
		if changesProgram {
			k.Revision = rand.Text()
		}
		return k, changesProgram || slices.Contains(u.Fields, "user") || slices.Contains(changed, "gpus"), err
	})
}

// affectsProgram reports whether a field of apitype.ModelSpec changes the program that runs, as opposed to its
// scheduling or access.
func affectsProgram(field string) bool {
	return !slices.Contains([]string{
		"aliases", "gpus", "pool", "pinned", "copies", "parallel", "tenants", "first_token", "next_token", "ttl", "start_timeout", "wait_timeout",
		"stall_timeout", "unlisted", "upstream_name", "context_length", "strip_params", "set_params", "presets",
	}, field)
}

// change stores the next version of a model. Its files are checked without a lock, because they may hang, so it
// starts over if the model was changed meanwhile. The endpoint is updated immediately, because the caller may send
// a request before the fact has reached Run.
func (s *Serving) change(ctx context.Context, name string, next func(old *stored) (k stored, checkFiles bool, err error)) error {
	for {
		all := s.all()
		old := named(all, name)
		if old != nil && old.Fixed {
			return configuredError(name)
		}
		k, checkFiles, err := next(old)
		if err == nil && checkFiles {
			err = s.check(ctx, all, affectedBy(all, k), name)
		}
		if err != nil {
			return err
		}
		if current, err := s.commit(ctx, old, k); current {
			s.load()
			return err
		}
	}
}

// commit saves a model if old is still its present version, and reports whether that is so.
func (s *Serving) commit(ctx context.Context, old *stored, k stored) (current bool, err error) {
	s.changing.Lock()
	defer s.changing.Unlock()
	all := s.all()
	if now := named(all, k.Name); (now == nil) != (old == nil) || now != nil && !bytes.Equal(now.raw, old.raw) {
		return false, nil
	}
	if err := s.checkDefinition(s.propose(all, affectedBy(all, k)), k.Name, true); err != nil {
		return true, err
	}
	s.reread.Delete(k.Name)
	return true, s.save(ctx, k)
}

func (s *Serving) save(ctx context.Context, k stored) error {
	if err := s.EnsureTenant(ctx); err != nil {
		return err
	}
	if k.SealedKey == nil {
		k.SealedKey = s.seal.seal(k.Key)
	}
	k.UserName, k.Key = k.ModelSpec.User, ""
	b, err := json.Marshal(k)
	if err != nil {
		return err
	}
	_, err = s.Loop.Apply(ctx, engine.SetServed{Name: k.Name, Model: b})
	return err
}

// EnsureTenant creates the tenant that owns the workers and their secrets, unless it exists.
func (s *Serving) EnsureTenant(ctx context.Context) error {
	t, exists := s.Loop.Auth().Tenants[Tenant]
	if !exists {
		t = work.Tenant{Name: Tenant, Source: work.FromServer}
	}
	switch t.Owner {
	case owner:
		return nil
	case "":
	default:
		return work.Errorf(work.CodeConflict, "the model endpoint needs the tenant %s, which belongs to a user of this machine (%s): remove that tenant, or assign tenants by group (auth.users.tenant)", Tenant, t.Owner)
	}
	t.Owner = owner
	_, err := s.Loop.Apply(ctx, engine.SetTenant{Tenant: t})
	return err
}

// Remove forgets a model. Its engines stop once their requests have finished.
func (s *Serving) Remove(ctx context.Context, name string) error {
	defer s.load()
	s.changing.Lock()
	defer s.changing.Unlock()
	for _, k := range s.all() {
		if k.Base == name {
			return work.Errorf(work.CodeConflict, "model %s is the base of adapter %s: remove that first", name, k.Name)
		}
		if k.Name == name && k.Fixed {
			return configuredError(name)
		}
	}
	return s.forget(ctx, name)
}

func (s *Serving) forget(ctx context.Context, name string) error {
	_, err := s.Loop.Apply(ctx, engine.SetServed{Name: name})
	if err == nil {
		s.usage.forget(name)
	}
	return err
}
