package client

import (
	"context"
	"net/http"
	"net/url"

	"github.com/gpupool/gpupool/client/apitype"
)

// Shadow estimates how many GPUs a pool would allocate in dynamic mode, which shares GPUs and reclaims idle ones.
// It applies to pools in static or shadow mode, which allocate only whole GPUs.
func (c *Client) Shadow(ctx context.Context, pool string) (apitype.Shadow, error) {
	return fetch[apitype.Shadow](ctx, c, get("/v1/pools/"+url.PathEscape(pool)+"/shadow"))
}

// CreateTenantToken creates a tenant token that never expires. Prefer [Client.MakeToken], whose tokens
// have a name and an expiry. It requires the admin role.
func (c *Client) CreateTenantToken(ctx context.Context, tenant string) (apitype.Token, error) {
	return fetch[apitype.Token](ctx, c, post(tenantPath(tenant)+"/tokens", nil))
}

// RevokeTenantTokens revokes all tokens of a tenant. It requires the admin role.
func (c *Client) RevokeTenantTokens(ctx context.Context, tenant string) error {
	return c.do(ctx, call{method: http.MethodDelete, path: tenantPath(tenant) + "/tokens", idempotent: true}, nil)
}
