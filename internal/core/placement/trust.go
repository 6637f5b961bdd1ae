package placement

import (
	"slices"

	"github.com/gpupool/gpupool/internal/core/gpu"
	"github.com/gpupool/gpupool/internal/core/work"
)

// A shared GPU serves one tenant, the models and one owner's jobs, or all tenants if its pool allows cross-tenant
// sharing. The index groups such GPUs by a sharing key, which narrows down who may join them: a tenant's name, or one of
// these constants. The two cannot collide, because tenants' names have no slash.
const (
	allTenants = "/everyone"
	noTenant   = "/nobody"    // several tenants share the GPU, but the pool no longer allows that
	household  = "/household" // it has only model workers and owners' jobs
)

// Party says whether a holder may share a GPU beyond its own tenant. Isolation protects strangers from each other, and
// an admin, who controls the models anyway, is no stranger to them.
type Party uint8

// Model workers and owners' jobs may meet, but the jobs of two tenants never do.
const (
	Stranger Party = iota
	ModelWorker
	OwnersJob
)

// MayMeet reports whether two holders may share a GPU without MIG in any pool.
func (h Holder) MayMeet(other Holder) bool {
	areModelsAndOwner := h.Party != Stranger && other.Party != Stranger && h.Party != other.Party
	return h.Tenant == other.Tenant || areModelsAndOwner
}

// Holder returns the holder of one of the query's members, for a trial.
func (q *Query) Holder(member int) Holder {
	return Holder{Owner: work.Owner{Member: member}, Tenant: q.Tenant, Party: q.Party}
}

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

// CanShare reports whether a query may share a GPU with its current holders.
func (c *Cluster) CanShare(g *GPU, q *Query) bool {
	return c.Hosts[g.Host].pool.crossTenantSharing ||
		!slices.ContainsFunc(g.Allocations, func(h Allocation) bool { return !h.MayMeet(q.Holder(0)) })
}

// sharingKeyOf returns the sharing key of a GPU, or "" if it is not shared.
func (p *poolIndex) sharingKeyOf(g *GPU) string {
	if g.Mode != gpu.ModeShared {
		return ""
	}
	if !p.crossTenantSharing && !slices.ContainsFunc(g.Allocations, func(a Allocation) bool { return a.Party == Stranger }) {
		return household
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
