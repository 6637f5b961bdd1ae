package client

import (
	"context"
	"fmt"
	"iter"
	"net/url"
	"strings"

	"github.com/gpupool/gpupool/client/apitype"
)

// Whoami returns the caller's identity and role, and the server's version.
func (c *Client) Whoami(ctx context.Context) (apitype.Self, error) {
	return fetch[apitype.Self](ctx, c, get("/v1/whoami"))
}

// OpenSession creates a single-use link that signs a browser in to the web UI.
func (c *Client) OpenSession(ctx context.Context) (apitype.Session, error) {
	return fetch[apitype.Session](ctx, c, post("/v1/session", nil))
}

// Hosts lists all hosts.
func (c *Client) Hosts(ctx context.Context) iter.Seq2[apitype.Host, error] {
	return list[apitype.Host](ctx, c, "/v1/hosts", nil)
}

// DeleteHost removes an unreachable host and requeues its tasks. It requires the operator role.
func (c *Client) DeleteHost(ctx context.Context, name string) error {
	return c.do(ctx, del("/v1/hosts/"+url.PathEscape(name)), nil)
}

// GPUQuery filters a list of GPUs. Empty fields match all.
type GPUQuery struct {
	Host   string
	Pool   string
	Health string // ok, suspect, cordoned, draining, drained, broken or unreachable
}

// GPUs lists the matching GPUs in the order of their numbers.
func (c *Client) GPUs(ctx context.Context, q GPUQuery) iter.Seq2[apitype.GPU, error] {
	return list[apitype.GPU](ctx, c, "/v1/gpus", values("host", q.Host, "pool", q.Pool, "health", q.Health))
}

// GPU returns a GPU by its number or UUID.
func (c *Client) GPU(ctx context.Context, gpu string) (apitype.GPU, error) {
	return fetch[apitype.GPU](ctx, c, get(gpuPath(gpu)))
}

func gpuPath(gpu string) string { return "/v1/gpus/" + url.PathEscape(gpu) }

// JudgeGPU applies the verb "cordon", "drain" or "uncordon" to a GPU, given by its number or UUID. The
// reason is optional, and is shown with the GPU. It requires the operator role.
func (c *Client) JudgeGPU(ctx context.Context, gpu, verb, reason string) (apitype.GPU, error) {
	return fetch[apitype.GPU](ctx, c, idempotentPost(gpuPath(gpu)+"/"+verb, apitype.GPUReason{Reason: reason}))
}

// UncordonGPUs uncordons GPUs in one step, so that no task starts while only some are back. It requires the operator
// role.
func (c *Client) UncordonGPUs(ctx context.Context, gpus []string) (apitype.Uncordoned, error) {
	return c.JudgeGPUs(ctx, gpus, "uncordon", "")
}

// JudgeGPUs is JudgeGPU for several GPUs in one step, so that no task starts on one that is about to be drained.
func (c *Client) JudgeGPUs(ctx context.Context, gpus []string, verb, reason string) (apitype.Uncordoned, error) {
	return fetch[apitype.Uncordoned](ctx, c, idempotentPost("/v1/gpus/"+verb, apitype.GPUNames{GPUs: gpus, Reason: reason}))
}

// Map returns all GPUs and their slices in one compact response.
func (c *Client) Map(ctx context.Context) (apitype.Map, error) {
	return fetch[apitype.Map](ctx, c, get("/v1/map"))
}

// Pools lists all pools. The first is the default.
func (c *Client) Pools(ctx context.Context) ([]apitype.Pool, error) {
	return All(list[apitype.Pool](ctx, c, "/v1/pools", nil))
}

// Bookings lists the advance reservations of all tenants, by start time.
func (c *Client) Bookings(ctx context.Context) ([]apitype.Booking, error) {
	return All(list[apitype.Booking](ctx, c, "/v1/bookings", nil))
}

// Book reserves GPUs for a period. It is not retried after a lost response, because that could book
// them twice.
func (c *Client) Book(ctx context.Context, spec apitype.BookingSpec) (apitype.Booking, error) {
	return fetch[apitype.Booking](ctx, c, post("/v1/bookings", spec))
}

// Unbook cancels a booking.
func (c *Client) Unbook(ctx context.Context, id uint64) error {
	return c.do(ctx, del(fmt.Sprintf("/v1/bookings/%d", id)), nil)
}

// SetMode sets a pool's mode to "static", "shadow" or "dynamic", and returns the pool. It requires the
// operator role. A static pool gives each task whole GPUs until it ends. A dynamic pool allocates fractions
// and lends idle GPUs. A shadow pool acts as a static one, and reports what a dynamic one would have done.
func (c *Client) SetMode(ctx context.Context, pool, mode string) (apitype.Pool, error) {
	return fetch[apitype.Pool](ctx, c, put("/v1/pools/"+url.PathEscape(pool)+"/mode", apitype.PoolMode{Mode: mode}))
}

// ReportQuery selects the period and the grouping of a report. The zero value covers all retained
// days, by pool.
type ReportQuery struct {
	From, To string // first and last day in UTC, inclusive, such as "2026-11-30"
	By       string // "pool" (default), "tenant", "team", "kind" or "day"
}

// Report returns the GPU hours that were allocated, and those that static allocation would have needed
// for the same tasks.
func (c *Client) Report(ctx context.Context, q ReportQuery) (apitype.Report, error) {
	return fetch[apitype.Report](ctx, c, get("/v1/report").with(values("from", q.From, "to", q.To, "by", q.By)))
}

// Tenants lists the tenants that the caller may see, by name.
func (c *Client) Tenants(ctx context.Context) ([]apitype.Tenant, error) {
	return All(list[apitype.Tenant](ctx, c, "/v1/tenants", nil))
}

// Teams lists the teams that the caller may see, by name. A tenant sees only its own.
func (c *Client) Teams(ctx context.Context) ([]apitype.Tenant, error) {
	return All(list[apitype.Tenant](ctx, c, "/v1/teams", nil))
}

// Tenant returns the quotas and usage of a tenant, or of a team if the name has [apitype.TeamPrefix].
func (c *Client) Tenant(ctx context.Context, name string) (apitype.Tenant, error) {
	return fetch[apitype.Tenant](ctx, c, get(tenantPath(name)))
}

func tenantPath(name string) string {
	if team, isTeam := strings.CutPrefix(name, apitype.TeamPrefix); isTeam && team != "" {
		return "/v1/teams/" + url.PathEscape(team)
	}
	return "/v1/tenants/" + url.PathEscape(name)
}

// PutTenant creates a tenant or a team, or replaces its quotas. A tenant's tokens stay valid. It requires the admin
// role.
func (c *Client) PutTenant(ctx context.Context, name string, spec apitype.TenantSpec) (apitype.Tenant, error) {
	return fetch[apitype.Tenant](ctx, c, put(tenantPath(name), spec))
}

// DeleteTenant removes a tenant, which must have no unfinished tasks, or a team, whose members stay. It requires the admin role.
func (c *Client) DeleteTenant(ctx context.Context, name string) error {
	return c.do(ctx, del(tenantPath(name)), nil)
}

// Shadow estimates how many GPUs a pool would allocate in dynamic mode, which shares GPUs and reclaims idle ones.
// It applies to pools in static or shadow mode, which allocate only whole GPUs.
func (c *Client) Shadow(ctx context.Context, pool string) (apitype.Shadow, error) {
	return fetch[apitype.Shadow](ctx, c, get("/v1/pools/"+url.PathEscape(pool)+"/shadow"))
}
