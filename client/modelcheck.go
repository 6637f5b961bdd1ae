package client

import (
	"context"
	"net/http"
	"net/url"

	"github.com/gpupool/gpupool/client/apitype"
)

// CheckModel returns the error that PutModel would, and changes nothing. Servers before 0.5.0 refuse it.
func (c *Client) CheckModel(ctx context.Context, spec apitype.ModelSpec) error {
	return c.do(ctx, call{method: http.MethodPut, path: "/v1/models", query: url.Values{"dry_run": {"true"}}, body: spec, idempotent: true}, nil)
}
