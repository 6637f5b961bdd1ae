package client

import (
	"context"

	"github.com/gpupool/gpupool/client/apitype"
)

// SlurmSite returns the pools, the node types, and the aliases for names of other Slurm sites.
func (c *Client) SlurmSite(ctx context.Context) (apitype.SlurmSite, error) {
	return fetch[apitype.SlurmSite](ctx, c, get("/v1/slurm"))
}
