package placement

import (
	"slices"

	"github.com/gpupool/gpupool/internal/core/gpu"
)

// A shared GPU serves one tenant, or all tenants if its pool allows cross-tenant sharing. The index groups such GPUs by
// a sharing key, which says who may join them: a tenant's name, or one of these constants. The two cannot collide,
// because tenants' names have no slash.
const (
	allTenants = "/everyone"
	noTenant   = "/nobody" // several tenants share the GPU, but the pool no longer allows that
)

// SetCrossTenantSharing sets whether different tenants of a pool may share a GPU. Existing shares are not affected.
func (c *Cluster) SetCrossTenantSharing(pool string, allow bool) {
	p := c.ensurePool(pool)
	if p.crossTenantSharing == allow {
		return
	}
	p.crossTenantSharing = allow
	for _, h := range c.Hosts {
		if h.pool == p {
			c.changeHost(h, func() {}) // reindexes the host under the new sharing keys
		}
	}
}

// sharingKey returns the key of the shared GPUs that a tenant may join.
func (p *poolIndex) sharingKey(tenant string) string {
	if p.crossTenantSharing {
		return allTenants
	}
	return tenant
}

// CanShare reports whether a tenant may share a GPU with its current holders.
func (c *Cluster) CanShare(g *GPU, tenant string) bool {
	return c.Hosts[g.Host].pool.crossTenantSharing ||
		!slices.ContainsFunc(g.Allocations, func(h Allocation) bool { return h.Tenant != tenant })
}

// sharingKeyOf returns the sharing key of a GPU, or "" if it is not shared.
func (p *poolIndex) sharingKeyOf(g *GPU) string {
	if g.Mode != gpu.ModeShared {
		return ""
	}
	first := g.Allocations[0].Tenant
	for i := range g.Allocations {
		if g.Allocations[i].Tenant != first && !p.crossTenantSharing {
			return noTenant
		}
	}
	return p.sharingKey(first)
}

// AllowsCrossTenantSharing reports whether different tenants of a pool may share a GPU.
func (c *Cluster) AllowsCrossTenantSharing(pool string) bool {
	return c.lookupPool(pool).crossTenantSharing
}
