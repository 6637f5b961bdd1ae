package server

import (
	"context"
	"errors"
	"maps"
	"slices"
	"strings"

	"github.com/gpupool/gpupool/internal/core/engine"
	"github.com/gpupool/gpupool/internal/core/work"
	"github.com/gpupool/gpupool/internal/server/access"
	"github.com/gpupool/gpupool/internal/server/api"
	"github.com/gpupool/gpupool/internal/server/config"
	"github.com/gpupool/gpupool/internal/server/loop"
	"github.com/gpupool/gpupool/internal/server/serving"
)

// Reload reads the configuration file with load, and applies its tenants, teams and models. If that fails, all are unchanged.
// A follower stores them, and applies them when it becomes the leader. The outcome goes to the log and the metrics.
func (s *Server) Reload(ctx context.Context, load func() (config.Config, error)) {
	c, err := load()
	if err == nil {
		err = s.apply(ctx, c)
	}
	if err != nil {
		s.opts.Log.Error("the configuration was not reloaded, and the tenants and models are unchanged", "err", err)
		s.metrics.SetReloadSuccessful(false)
		return
	}
	s.reportConfig(*s.latestConfig())
}

func (s *Server) apply(ctx context.Context, c config.Config) error {
	models := s.serving.Load()
	if models == nil {
		s.reloaded.Store(&c) // This replica still waits for its journal.
		return nil
	}
	// A model that cannot be served is no failure of the reload; it shows its own problem.
	oldModels := models.Configured()
	changed, removed, err := models.Reload(ctx, serving.ConfigFile{Models: c.Models, Refused: c.Refused.In("models")})
	if err != nil {
		return err
	}
	s.refreshAllGroups(ctx, models.Loop) // A new member whose own entry goes must not be without a limit for one step.
	old := s.reloaded.Swap(new(c.RefuseTeams(models.Loop.WhyCannotBeListed)))
	if err := s.configureTenants(ctx, models.Loop); err != nil && !models.Loop.IsFollower() {
		s.reloaded.Store(old)
		_, _, rollbackErr := models.Reload(ctx, oldModels)
		return errors.Join(err, rollbackErr)
	}
	s.opts.Log.Info("reloaded the tenants and models of the configuration file",
		"tenants", len(c.Tenants), "changed", changed, "removed", removed)
	return nil
}

// latestConfig returns the configuration that was last loaded. Only its tenants, teams and models are in force.
func (s *Server) latestConfig() *config.Config {
	if c := s.reloaded.Load(); c != nil {
		return c
	}
	return &s.opts.Config
}

// reportConfig says what a file that was loaded declares in vain.
func (s *Server) reportConfig(c config.Config) {
	s.logRefusals(c.Refused)
	keys := s.opts.File.NeedsRestart(c)
	if len(keys) > 0 {
		s.opts.Log.Warn("these changes to the configuration take effect only at the next restart", "keys", strings.Join(keys, ", "))
	}
	s.metrics.SetReloadSuccessful(len(c.Refused) == 0)
	s.metrics.SetKeysAwaitingRestart(len(keys))
}

// configureTenants applies the tenants of the most recently loaded configuration file.
func (s *Server) configureTenants(ctx context.Context, l *loop.Loop) error {
	s.refuseStoredGuarantees(l)
	tenants := s.latestConfig().WorkTenants()
	for _, warning := range api.QuotaWarnings(l, slices.Concat(s.latestConfig().WorkTeams(), tenants)) {
		s.opts.Log.Warn(warning)
	}
	for _, t := range tenants {
		if t.Name != work.TenantDefaultsName && !work.IsGroup(t.Name) && !l.Auth().HasTenant(t.Name) {
			// An interrupted removal may have left secrets or an account under this name.
			if err := errors.Join(access.Secrets(s.opts.Config).RemoveAll(t.Name), s.Accounts().Retire(t.Name)); err != nil {
				return err
			}
		}
	}
	before := l.Auth().Tenants
	s.groups.applying.Lock()
	err := s.administer(ctx, l, engine.ConfigureTenants(s.tenantsOfFile()))
	s.groups.applying.Unlock()
	if err != nil {
		return err
	}
	s.bindTenants(ctx, l, before)
	s.refreshAllGroups(ctx, l) // Until then, those who may be in a new group have kept their quotas.
	go s.logUnmatched(l)       // The user database may hang.
	if warning := api.MissedByDefaults(l); warning != "" {
		s.opts.Log.Warn(warning)
	}
	if dropped := droppedFromFile(before, l.Auth().Tenants); len(dropped) > 0 {
		s.opts.Log.Warn("these tenants are no longer in the configuration, so they now have the default quotas, or none", "tenants", dropped)
	}
	return nil
}

// refuseStoredGuarantees refuses the teams that list a tenant whose guarantee was set through the API. A reload has done so
// already, but a server that starts has read its file before its journal.
func (s *Server) refuseStoredGuarantees(l *loop.Loop) {
	loaded, before := s.reloaded.Load(), s.latestConfig()
	c := before.RefuseTeams(l.WhyCannotBeListed)
	if len(c.Refused) > len(before.Refused) && s.reloaded.CompareAndSwap(loaded, &c) {
		s.logRefusals(c.Refused[len(before.Refused):])
		s.metrics.SetReloadSuccessful(false)
	}
}

func (s *Server) logRefusals(refused config.Refusals) {
	for _, r := range refused {
		s.opts.Log.Error("an entry of the configuration is refused; what it names stays as it was", "err", r.Err)
	}
}

func (s *Server) tenantsOfFile() engine.TenantFile {
	c := s.latestConfig()
	return engine.TenantFile{
		Tenants:       c.WorkTenants(),
		UserLimitGPUs: s.opts.Config.Auth.Users.LimitGPUs,
		Refused:       slices.Sorted(maps.Keys(c.Refused.In("tenants"))),
		Teams:         c.WorkTeams(),
		RefusedTeams:  slices.Sorted(maps.Keys(c.Refused.In("teams"))),
	}
}

// logUnmatched warns of the rules that name a kind, tenant or group which this machine lacks.
func (s *Server) logUnmatched(l *loop.Loop) {
	c := *s.latestConfig()
	c.Kubernetes = s.opts.Config.Kubernetes // A flag may have set it.
	machine := config.Machine{Nodes: l.NodeTypes, HasTenant: l.Auth().HasTenant}
	for _, warning := range c.UnmatchedRules(machine) {
		s.opts.Log.Warn(warning)
	}
}

// administer applies a change from the configuration file, and logs whom it hurts.
func (s *Server) administer(ctx context.Context, l *loop.Loop, change engine.Event) error {
	hurt, err := l.Administer(ctx, change)
	for _, warning := range hurt {
		s.opts.Log.Warn(warning)
	}
	return err
}

// droppedFromFile names the tenants whose quotas came from the configuration file, and no longer do.
func droppedFromFile(before, after map[string]work.Tenant) []string {
	return slices.DeleteFunc(slices.Sorted(maps.Keys(before)), func(name string) bool {
		return !before[name].Source.IsInFile() || after[name].Source.IsInFile()
	})
}
