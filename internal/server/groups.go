package server

import (
	"context"
	"maps"
	"slices"
	"strings"
	"sync"
	"time"

	"github.com/gpupool/gpupool/internal/core/engine"
	"github.com/gpupool/gpupool/internal/core/work"
	"github.com/gpupool/gpupool/internal/server/auth"
	"github.com/gpupool/gpupool/internal/server/config"
	"github.com/gpupool/gpupool/internal/server/loop"
	"github.com/gpupool/gpupool/internal/site/people"
)

// Rules for Unix groups follow the user database, because a shell keeps the groups that it had at its login. The engine
// stores each tenant's groups (engine.SetGroups), and this file brings them up to date.

// groupPatience is how long a request waits for the user database, before it goes on with the last known groups.
const groupPatience = 3 * time.Second

// groupLookups runs one lookup at a time for each tenant, so that a directory service that hangs cannot pile them up.
type groupLookups struct {
	applying sync.Mutex // held from reading the file's tenants until the engine has them, so that no older file wins

	mu       sync.Mutex
	ofPools  []string                   // the groups that time limits name
	running  map[string]context.Context // by tenant; done when the lookup has ended, or has run out of patience
	problems map[string]string          // by tenant: the last one that was logged
}

func (g *groupLookups) setPools(pools []work.Pool) {
	g.mu.Lock()
	defer g.mu.Unlock()
	g.ofPools = nil
	for _, p := range pools {
		for _, limit := range p.TimeLimits {
			g.ofPools = append(g.ofPools, limit.Tenants...)
		}
	}
}

// namedIn lists the groups that the pools, a file's tenants or the teams name, even in a refused entry.
func (g *groupLookups) namedIn(c *config.Config, storedTeams map[string]work.Tenant) (names []string) {
	add := func(name string) {
		if work.IsGroup(name) && !slices.Contains(names, name) {
			names = append(names, name)
		}
	}
	g.mu.Lock()
	defer g.mu.Unlock()
	for _, name := range g.ofPools {
		add(name)
	}
	for i := range c.Tenants {
		add(c.Tenants[i].Name)
	}
	for _, r := range c.Refused {
		add(r.Name)
	}
	for _, team := range slices.AppendSeq(c.WorkTeams(), maps.Values(storedTeams)) {
		for _, member := range team.Members {
			add(member)
		}
	}
	slices.Sort(names)
	return names
}

// await starts lookUp, unless one for that tenant still runs. It reports whether that ended within groupPatience of its start.
func (g *groupLookups) await(ctx context.Context, tenant string, lookUp func()) (ended bool) {
	g.mu.Lock()
	if g.running == nil {
		g.running = map[string]context.Context{}
	}
	waiting := g.running[tenant]
	if waiting == nil {
		var finish context.CancelFunc
		waiting, finish = context.WithTimeout(context.WithoutCancel(ctx), groupPatience)
		g.running[tenant] = waiting
		go func() {
			defer finish()
			lookUp()
			g.mu.Lock()
			defer g.mu.Unlock()
			delete(g.running, tenant)
		}()
	}
	g.mu.Unlock()
	select {
	case <-waiting.Done():
		return waiting.Err() == context.Canceled
	case <-ctx.Done():
		return false
	}
}

// isNewProblem records a tenant's problem, which may be "", and reports whether it is worth a line in the log.
func (g *groupLookups) isNewProblem(tenant, problem string) bool {
	g.mu.Lock()
	defer g.mu.Unlock()
	old := g.problems[tenant]
	if g.problems == nil {
		g.problems = map[string]string{}
	}
	if g.problems[tenant] = problem; problem == "" {
		delete(g.problems, tenant)
	}
	return problem != "" && problem != old
}

// requireGroups is refreshGroups before a submission or a booking. It fails for a tenant that has no last known groups,
// because a group's limits would not apply to it.
func (s *Server) requireGroups(ctx context.Context, l *loop.Loop, name string) error {
	s.refreshGroups(ctx, l, name)
	if t, ok := tenantToLookUp(l, name); ok && len(t.CheckedGroups) == 0 && len(s.groups.namedIn(s.latestConfig(), l.Auth().Teams)) > 0 {
		return work.Unavailablef("the limits of tenant %s depend on its Unix groups, which could not be looked up yet: "+
			"try again, or ask an admin to check the user database (id %[1]s)", name)
	}
	return nil
}

func tenantToLookUp(l *loop.Loop, name string) (work.Tenant, bool) {
	t, exists := l.Auth().Tenants[name]
	return t, exists && name != work.ModelsTenant && !l.IsFollower()
}

// refreshGroups looks up a tenant's groups, among those of the configuration. It reports false if it did not wait for
// the answer. A late one is still applied.
func (s *Server) refreshGroups(ctx context.Context, l *loop.Loop, name string) (answered bool) {
	t, ok := tenantToLookUp(l, name)
	named := s.groups.namedIn(s.latestConfig(), l.Auth().Teams)
	if !ok || len(named)+len(t.CheckedGroups)+len(t.Groups) == 0 {
		return true
	}
	warn := func(problem string) {
		if s.groups.isNewProblem(name, problem) {
			s.opts.Log.Warn("cannot look up a tenant's groups, so the last known ones hold", "tenant", name, "err", problem)
		}
	}
	answered = s.groups.await(ctx, name, func() {
		t := l.Auth().Tenants[name] // The lookup before this one may have changed it.
		if _, unnamedIsBad := s.latestConfig().Refused.In("tenants")[""]; unnamedIsBad {
			named = slices.Compact(slices.Sorted(slices.Values(slices.Concat(named, t.Groups))))
		}
		var groups []string
		checked, problem := named, ""
		// A guest does not get the rules of a namesake's groups. One that already follows them must not escape their limits.
		if len(t.Groups) > 0 || !s.access.Owners.IsStranger(l, t) {
			groups, checked, problem = lookUpGroups(t, named)
		}
		warn(problem)
		if slices.Equal(groups, t.Groups) && slices.Equal(checked, t.CheckedGroups) {
			return
		}
		s.groups.applying.Lock()
		defer s.groups.applying.Unlock()
		change := engine.SetGroups{Tenant: name, Owner: t.Owner, Groups: groups, Checked: checked, File: s.tenantsOfFile()}
		err := s.administer(context.WithoutCancel(ctx), l, change) // It fails only if this server no longer leads.
		if err == nil && !slices.Equal(groups, t.Groups) {
			s.opts.Log.Info("a tenant's groups have changed", "tenant", name, "groups", groups)
		}
	})
	if !answered && ctx.Err() == nil {
		warn("the user database does not answer within " + groupPatience.String())
	}
	return answered
}

// refreshAllGroups is refreshGroups for every tenant. It waits no longer than for one, and gives up on a user database that hangs.
func (s *Server) refreshAllGroups(ctx context.Context, l *loop.Loop) {
	done := make(chan struct{})
	go func() {
		defer close(done)
		for _, name := range slices.Sorted(maps.Keys(l.Auth().Tenants)) {
			if !s.refreshGroups(ctx, l, name) {
				return
			}
		}
	}()
	select {
	case <-done:
	case <-time.After(groupPatience):
	}
}

// lookUpGroups returns those of the named groups that a tenant's user is in. Where it cannot tell, the tenant stays as it was.
// A group that cannot be found counts as checked, or a misspelt one would stop every new user.
func lookUpGroups(t work.Tenant, named []string) (groups, checked []string, problem string) {
	var account people.Account
	var err error
	uid, hasUser := auth.UIDOfOwner(t.Owner)
	switch {
	case len(named) == 0 || t.Owner != "" && !hasUser: // A tenant that a whole group owns is in no group itself.
		return nil, named, ""
	case hasUser:
		account, err = people.ByID(uid)
	default: // An admin has created it, and it will belong to the user of its name, if there is one.
		account, err = people.Parse(t.Name)
	}
	var isMember map[string]bool // nil if the user, or the list of its groups, cannot be found
	if err == nil {
		unixNames := make([]string, len(named))
		for i, name := range named {
			unixNames[i] = strings.TrimPrefix(name, work.GroupPrefix)
		}
		isMember, err = people.MemberOf(account, unixNames)
	} else if !hasUser && len(t.Groups) == 0 {
		return nil, named, "" // It is a team with tokens.
	}
	for _, name := range named {
		if is, known := isMember[strings.TrimPrefix(name, work.GroupPrefix)]; is || !known && slices.Contains(t.Groups, name) {
			groups = append(groups, name)
		}
	}
	if err != nil {
		problem = err.Error()
	}
	if isMember == nil {
		return groups, t.CheckedGroups, problem
	}
	return groups, named, problem
}
