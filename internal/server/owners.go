package server

import (
	"context"
	"time"

	"github.com/gpupool/gpupool/internal/core/work"
	"github.com/gpupool/gpupool/internal/server/loop"
)

// bindTenants gives the tenants that the configuration has added to the logins of their names. It then reviews the others in
// the background, and logs each that keeps a login out. It gives up waiting for a user database that hangs.
func (s *Server) bindTenants(ctx context.Context, l *loop.Loop, before map[string]work.Tenant) {
	bound := make(chan struct{})
	go func() {
		for name, t := range l.Auth().Tenants { // map order is irrelevant: the iterations are independent
			if _, isOld := before[name]; !isOld && t.Source == work.FromConfig {
				_ = s.access.Owners.Created(ctx, l, name) // It fails only if this server no longer leads.
			}
		}
		close(bound)
		for _, refusal := range s.access.Owners.Review(ctx, l) {
			s.opts.Log.Warn("a login is named like a tenant, and cannot use gpupool until an admin decides", "err", refusal)
		}
	}()
	select {
	case <-bound:
	case <-time.After(groupPatience):
	}
}
