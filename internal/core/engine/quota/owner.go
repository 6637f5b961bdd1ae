package quota

import "github.com/gpupool/gpupool/internal/core/work"

// WithOwner returns a tenant as that of a Unix user or group. If it has no quota of its own, it gets their default limit,
// unless that is 0.
func WithOwner(t work.Tenant, owner string, userLimitGPUs float64) work.Tenant {
	t.Owner = owner
	if t.Source == work.FromDefaults && userLimitGPUs > 0 {
		t.LimitGPUs = max(userLimitGPUs, t.GuaranteeGPUs)
	}
	return t
}
