// Package owners decides which Unix user or group a tenant belongs to, so that it never depends on who came first.
//
// A tenant that is created while an ordinary login has its name is that login's. Any other becomes a login's only while it is
// nothing but a quota, or if process.users names that login for it. Otherwise the two may be different people, who would
// get each other's secrets and files.
//
// A tenant that has an owner costs a map access. One that is about to be bound costs a lookup in the user database.
package owners

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"slices"
	"sync"

	"github.com/gpupool/gpupool/internal/core/engine"
	"github.com/gpupool/gpupool/internal/core/work"
	"github.com/gpupool/gpupool/internal/secrets"
	"github.com/gpupool/gpupool/internal/server/auth"
	"github.com/gpupool/gpupool/internal/server/loop"
	"github.com/gpupool/gpupool/internal/site/accounts"
)

// Logins is the machine's user database. Both methods return an auth.Identity.Owner; see auth.LocalUsers.
type Logins interface {
	Namesake(tenant string) string
	OwnerFor(work.User) string
}

// Binder binds tenants to their owners.
type Binder struct {
	Logins        Logins           // nil if no login gets a tenant, as on a server that is not root
	Accounts      *accounts.Policy // optional
	Secrets       secrets.Store
	UserLimitGPUs float64 // the default quota limit of a login's tenant

	mu        sync.Mutex
	namesakes map[string]namesake // by tenant, as far as they have been found
}

// namesake is a login that has a tenant's name, and was not given it.
type namesake struct {
	created work.Time // of the tenant, whose name can be reused
	problem string
}

// Created binds a tenant that an admin has just created.
func (b *Binder) Created(ctx context.Context, l *loop.Loop, name string) error {
	if b.Logins == nil || l.Auth().Tenants[name].Owner != "" {
		return nil
	}
	return b.bindNamesake(ctx, l, name)
}

// BeforeUse binds a tenant whose login was added after its quota. Call it before the tenant gets a token, a secret or a
// task, which would lock that login out.
func (b *Binder) BeforeUse(ctx context.Context, l *loop.Loop, name string) error {
	if t, exists := l.Auth().Tenants[name]; b.Logins == nil || !exists || t.Owner != "" || b.possession(l, name) != "" {
		return nil
	}
	return b.bindNamesake(ctx, l, name)
}

// Claim gives a tenant without an owner to the login of its name, or says why that needs an admin.
func (b *Binder) Claim(ctx context.Context, l *loop.Loop, name, owner string) error {
	has := b.possession(l, name)
	if user, isNamed := b.Accounts.Named(name); has == "" || isNamed && b.Logins != nil && b.Logins.OwnerFor(user) == owner {
		return b.bind(ctx, l, name, owner)
	}
	login, user := "the Unix user", name
	if auth.IsGroupOwner(owner) {
		login, user = "the Unix group", "A-MEMBER"
	}
	problem := fmt.Sprintf("tenant %[1]s was created without %[2]s of that name (%[3]s), and has %[4]s, so it may be somebody else's. "+
		"If it is theirs, an admin must add process.users: {%[1]s: %[5]s} to the configuration and restart the server. "+
		"If not, an admin must rename %[2]s, or remove the tenant: gpupool tenants remove %[1]s", name, login, owner, has, user)
	b.mu.Lock()
	defer b.mu.Unlock()
	if b.namesakes == nil {
		b.namesakes = map[string]namesake{}
	}
	b.namesakes[name] = namesake{l.Auth().Tenants[name].Created, problem}
	return work.Forbiddenf("%s", problem)
}

// Review makes the claim of every login that is named like a tenant without an owner. It returns the refusals.
func (b *Binder) Review(ctx context.Context, l *loop.Loop) (refusals []error) {
	if b.Logins == nil {
		return nil
	}
	for _, name := range slices.Sorted(maps.Keys(l.Auth().Tenants)) {
		if t, exists := l.Auth().Tenants[name]; !exists || t.Owner != "" || ctx.Err() != nil {
			continue
		}
		owner := b.Logins.Namesake(name)
		if owner == "" || b.runsAsAnother(name, owner) && b.possession(l, name) == "" {
			b.mu.Lock()
			delete(b.namesakes, name)
			b.mu.Unlock()
		} else if err, ok := errors.AsType[*work.Error](b.Claim(ctx, l, name, owner)); ok && err.Code == work.CodeForbidden {
			refusals = append(refusals, err)
		}
	}
	return refusals
}

// Problem returns the last refusal of a claim to a tenant that still has no owner, or "".
func (b *Binder) Problem(t work.Tenant) string {
	b.mu.Lock()
	defer b.mu.Unlock()
	if found := b.namesakes[t.Name]; t.Owner == "" && found.created == t.Created {
		return found.problem
	}
	return ""
}

// IsStranger reports whether a tenant has the name of an ordinary login, but is not to be taken for it.
func (b *Binder) IsStranger(l *loop.Loop, t work.Tenant) bool {
	return b.Logins != nil && t.Owner == "" && b.possession(l, t.Name) != "" && b.Logins.Namesake(t.Name) != ""
}

func (b *Binder) bindNamesake(ctx context.Context, l *loop.Loop, name string) error {
	owner := b.Logins.Namesake(name)
	if b.runsAsAnother(name, owner) {
		return nil
	}
	return b.bind(ctx, l, name, owner)
}

// runsAsAnother reports whether process.users gives a tenant another user than its namesake. A binding would override that.
func (b *Binder) runsAsAnother(name, namesake string) bool {
	user, isNamed := b.Accounts.Named(name)
	uid, isUser := auth.UIDOfOwner(namesake)
	return isNamed && isUser && user.UID != uid
}

func (b *Binder) bind(ctx context.Context, l *loop.Loop, name, owner string) error {
	if owner == "" {
		return nil
	}
	_, err := l.Apply(ctx, engine.BindTenant{Tenant: name, Owner: owner, UserLimitGPUs: b.UserLimitGPUs})
	return err
}

// possession names something that a tenant has besides its quota, or returns "". What cannot be read may exist.
func (b *Binder) possession(l *loop.Loop, name string) string {
	for t := range l.Auth().Tokens.All() {
		if t.Tenant == name {
			return "tokens"
		}
	}
	if names, err := b.Secrets.List(name); len(names) > 0 || err != nil {
		return "secrets"
	}
	if l.HasTasks(name) {
		return "tasks"
	}
	if has, err := b.Accounts.HasOwn(name); has || err != nil {
		return "a system account"
	}
	return ""
}
