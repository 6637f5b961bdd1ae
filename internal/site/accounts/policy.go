// Package accounts decides which Unix account runs a task, and keeps a system account for each tenant that has no
// other. The choice costs a read of one small file, and of the user database. A tenant's first task also runs useradd.
package accounts

import (
	"errors"
	"fmt"
	"os"

	"github.com/gpupool/gpupool/internal/core/work"
	"github.com/gpupool/gpupool/internal/site/people"
)

// Options are the parts of the configuration that decide accounts.
type Options struct {
	Users       map[string]string // process.users
	DefaultUser string            // process.default_user
	Store       *Store

	// IsForAnotherTenant reports whether a task was submitted by somebody outside its tenant; optional. Up to data format
	// 13, that is the only record of an admin's submission.
	IsForAnotherTenant func(*work.Spec) bool

	AdminTenant     string // the tenant of admins' own tasks
	HasDefaultImage bool   // a task without an image runs in a container too
	SharedHome      bool   // tasks without an image run on other machines, which have the same users
}

// Policy chooses accounts. A nil Policy chooses none, as for pods, which run as the users of their images.
type Policy struct {
	opts      Options
	serverUID uint32
	byTenant  map[string]*people.Account
	common    *people.Account // of all other tenants, if the admin chose to let them share one
	builtIn   *people.Account // of engines and admins' own tasks; nil is the server's own user
}

// New resolves the configured users, so that a mistake fails at start-up instead of in a task.
func New(o Options) (*Policy, error) { return newPolicy(o, uint32(os.Geteuid())) }

func newPolicy(o Options, serverUID uint32) (*Policy, error) {
	p := &Policy{opts: o, serverUID: serverUID, byTenant: map[string]*people.Account{}}
	var err error
	for tenant, name := range o.Users {
		if p.byTenant[tenant], err = p.resolve(name); err != nil {
			return nil, fmt.Errorf("process.users.%s: %w", tenant, err)
		}
	}
	if o.DefaultUser == "" {
		return p, nil
	}
	if p.builtIn, err = p.resolve(o.DefaultUser); err != nil {
		return nil, fmt.Errorf("process.default_user: %w", err)
	}
	// Installers have written nobody into the file, so that value is not an admin's choice to share an account.
	if o.DefaultUser != "nobody" || serverUID != 0 {
		p.common = p.builtIn
	}
	return p, nil
}

func (p *Policy) resolve(name string) (*people.Account, error) {
	account, err := people.Parse(name)
	if err == nil && p.serverUID != 0 && account.UID != p.serverUID {
		err = fmt.Errorf("a server that is not root cannot run tasks as %s: run it as root, name its own user %s, or leave the key out",
			name, p.serverName())
	}
	return &account, err
}

// serverName returns the server's user as the configuration would name it.
func (p *Policy) serverName() string {
	if own, err := people.ByID(p.serverUID); err == nil {
		return own.Name
	}
	return fmt.Sprintf("%d:%d", p.serverUID, os.Getegid())
}

// configured returns the account that the configuration gives to a tenant's members, or nil.
func (p *Policy) configured(tenant string) *people.Account {
	if account, named := p.byTenant[tenant]; named {
		return account
	}
	return p.common
}

// Of returns the account of a task that has no Unix user of its own, and creates it if necessary. The result is nil
// if the task has such a user, or runs as the server's user or its image's. An error says what an admin must change.
func (p *Policy) Of(spec *work.Spec) (*people.Account, error) {
	if p == nil || spec.User != nil {
		return nil, nil
	}
	inContainer := spec.Image != "" || p.opts.HasDefaultImage
	account := p.configured(spec.Tenant)
	switch {
	case p.opts.SharedHome && (inContainer || spec.AdoptedWorkload != ""):
		return nil, nil
	case p.serverUID != 0:
		if account == nil && !inContainer && !spec.IsExternalLease() && !p.isByAdmin(spec) && !p.isBuiltIn(spec) {
			return nil, fmt.Errorf("this server is not root, so a process of tenant %[1]s would run as the server's user and could read "+
				"the admin token: an admin can install it as root (sudo gpupool service install), or trust the tenant with "+
				"process.users: {%[1]s: %[2]q}, or all tenants with process.default_user: %[2]q", spec.Tenant, p.serverName())
		}
		return nil, nil
	case account != nil:
		return account, nil
	case p.isBuiltIn(spec) || spec.IsExternalLease():
		return p.builtIn, nil
	case p.opts.SharedHome:
		return nil, errors.New("the task has no user that the nodes know: submit it on the server's machine, give an --image, " +
			"or have an admin name a user for tenant " + spec.Tenant + " in process.users")
	}
	return p.opts.Store.Ensure(spec.Tenant)
}

func (p *Policy) isByAdmin(spec *work.Spec) bool {
	return spec.ByAdmin || spec.ByToken == "" && p.opts.IsForAnotherTenant != nil && p.opts.IsForAnotherTenant(spec)
}

// isBuiltIn reports whether a task is a model worker, or an admin's own. A cluster's tasks are never ByOwner.
func (p *Policy) isBuiltIn(spec *work.Spec) bool {
	return spec.Tenant == work.ModelsTenant || spec.ByOwner || p.opts.SharedHome && spec.ByAdmin && spec.Tenant == p.opts.AdminTenant
}

// Shared returns process.default_user if a tenant's tasks share that user with other tenants', and otherwise "".
func (p *Policy) Shared(tenant string) string {
	if p == nil || p.common == nil || p.byTenant[tenant] != nil {
		return ""
	}
	return p.opts.DefaultUser
}

// SharesServerUser reports whether an admin chose to run a tenant's tasks as the server's user.
func (p *Policy) SharesServerUser(tenant string) bool {
	if p == nil {
		return false
	}
	account := p.configured(tenant)
	return account != nil && account.UID == p.serverUID
}

// ExceedsTenant reports whether a task's next attempt has rights that the members of its tenant do not get with their
// own tasks. They would gain those rights by entering it.
func (p *Policy) ExceedsTenant(spec *work.Spec) bool {
	switch {
	case p == nil || p.SharesServerUser(spec.Tenant):
		return false
	case spec.User != nil:
		return spec.User.UID == p.serverUID
	case p.configured(spec.Tenant) != nil:
		return false
	case spec.Tenant == work.ModelsTenant:
		return p.builtIn == nil && !p.opts.SharedHome
	}
	return p.isBuiltIn(spec) || p.serverUID != 0 && spec.Image == "" && !p.opts.HasDefaultImage
}

// RunsTasks reports whether the configuration gives a UID to tenants or engines.
func (p *Policy) RunsTasks(uid uint32) bool {
	if p == nil {
		return false
	}
	for _, account := range p.byTenant {
		if account.UID == uid {
			return true
		}
	}
	return p.common != nil && p.common.UID == uid
}

// Named returns the user that process.users names for a tenant.
func (p *Policy) Named(tenant string) (user work.User, isNamed bool) {
	if p == nil || p.byTenant[tenant] == nil {
		return user, false
	}
	return p.byTenant[tenant].User, true
}

// HasOwn reports whether a tenant has a system account.
func (p *Policy) HasOwn(tenant string) (bool, error) {
	if p == nil {
		return false, nil
	}
	records, err := p.opts.Store.Records()
	return indexOf(records, tenant) >= 0, err
}

// Retire gives up a tenant's system account, so that a later tenant of that name gets another.
func (p *Policy) Retire(tenant string) error {
	if p == nil {
		return nil
	}
	return p.opts.Store.Retire(tenant)
}
