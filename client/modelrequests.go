package client

import (
	"context"
	"iter"

	"github.com/gpupool/gpupool/client/apitype"
)

// ModelRequests reads the request log, in the order in which the requests ended. A tenant gets only its own. since
// is an RFC 3339 time, a duration ago such as "24h", or empty for the whole log.
func (c *Client) ModelRequests(ctx context.Context, since string) iter.Seq2[apitype.ModelRequest, error] {
	return jsonLines[apitype.ModelRequest](ctx, c, get("/v1/model-requests", values("since", since)))
}
