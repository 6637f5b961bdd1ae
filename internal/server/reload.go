package server

import (
	"context"
	"errors"

	"github.com/gpupool/gpupool/internal/core/engine"
	"github.com/gpupool/gpupool/internal/core/work"
	"github.com/gpupool/gpupool/internal/server/access"
	"github.com/gpupool/gpupool/internal/server/api"
	"github.com/gpupool/gpupool/internal/server/config"
	"github.com/gpupool/gpupool/internal/server/loop"
)

// Reload applies the tenants and models of a reloaded configuration file. If it fails, both are unchanged. A follower
// stores them, and applies them when it becomes the leader.
func (s *Server) Reload(ctx context.Context, c config.Config) error {
	models := s.serving.Load()
	if models == nil {
		return errors.New("the server is still starting")
	}
	// A model that cannot be served is no failure of the reload; it shows its own problem.
	oldModels := models.Configured()
	changed, removed, err := models.Reload(ctx, c.Models)
	if err != nil {
		return err
	}
	oldTenants := s.tenants.Swap(new(c.WorkTenants()))
	if err := s.configureTenants(ctx, models.Loop); err != nil && !models.Loop.IsFollower() {
		s.tenants.Store(oldTenants)
		_, _, rollbackErr := models.Reload(ctx, oldModels)
		return errors.Join(err, rollbackErr)
	}
	s.opts.Log.Info("reloaded the tenants and models of the configuration file; its other settings need a restart",
		"tenants", len(c.Tenants), "changed", changed, "removed", removed)
	return nil
}

// configureTenants applies the tenants of the most recently loaded configuration file.
func (s *Server) configureTenants(ctx context.Context, l *loop.Loop) error {
	tenants := s.opts.Config.WorkTenants()
	if reloaded := s.tenants.Load(); reloaded != nil {
		tenants = *reloaded
	}
	for _, warning := range api.QuotaWarnings(l, tenants) {
		s.opts.Log.Warn(warning)
	}
	for _, t := range tenants {
		if t.Name != work.TenantDefaultsName && !l.Auth().HasTenant(t.Name) {
			// An interrupted removal may have left secrets under this name.
			if err := access.Secrets(s.opts.Config).RemoveAll(t.Name); err != nil {
				return err
			}
		}
	}
	_, err := l.Apply(ctx, engine.ConfigureTenants{Tenants: tenants, UserLimitGPUs: s.opts.Config.Auth.Users.LimitGPUs})
	return err
}
