package ray

import (
	"cmp"
	"context"
	"fmt"
	"os"
	"slices"

	"github.com/gpupool/gpupool/client/apitype"
	"github.com/gpupool/gpupool/internal/core/work"
)

// tokenVersion is the first Ray release that checks a token.
const tokenVersion = "2.52"

// NoAuthentication is Ray's own setting for a cluster without a token. It matters only before tokenVersion.
const NoAuthentication = "RAY_AUTH_MODE=disabled"

// checkAuthentication refuses to start a head that would ignore its token where other tenants' tasks could call it. On a
// server with one tenant, the head is no more open than the one that ray.init() would start without gpupool.
func (c Cluster) checkAuthentication(ctx context.Context, version string) error {
	if !older(version, tokenVersion) || slices.Contains(os.Environ(), NoAuthentication) {
		return nil
	}
	isShared, err := c.hasOtherTenants(ctx)
	if err != nil {
		return err
	}
	if isShared {
		return fmt.Errorf("ray %s has no authentication, so the other users of this server could run programs as you: "+
			"expected %s or later, from pip install -U ray; if you trust them and your network, export %s instead",
			version, tokenVersion, NoAuthentication)
	}
	fmt.Fprintf(c.Err, "gpupool: warning: Ray before %s has no authentication: anyone who can reach this machine can run programs as you\n", tokenVersion)
	return nil
}

// hasOtherTenants also reports true for a caller who sees only its own tenant.
func (c Cluster) hasOtherTenants(ctx context.Context) (bool, error) {
	me, err := c.API.Whoami(ctx)
	if err != nil || me.Tenant != "" {
		return true, err
	}
	tenants, err := c.API.Tenants(ctx)
	const admins = "default"
	own := []string{cmp.Or(c.Worker.Tenant, me.Pays), admins, work.ModelsTenant}
	return slices.ContainsFunc(tenants, func(t apitype.Tenant) bool { return !slices.Contains(own, t.Name) }), err
}
