package client

import (
	"context"
	"strconv"

	"github.com/gpupool/gpupool/client/apitype"
)

const rolloutPath = "/v1/rollout"

// StartRollout changes the mode of pools or tenants one at a time, and compares each with its
// baseline. It requires the operator role.
func (c *Client) StartRollout(ctx context.Context, spec apitype.RolloutSpec) (apitype.Rollout, error) {
	return fetch[apitype.Rollout](ctx, c, post(rolloutPath, spec))
}

// Rollout returns the current rollout, or else the last one.
func (c *Client) Rollout(ctx context.Context) (apitype.Rollout, error) {
	return fetch[apitype.Rollout](ctx, c, get(rolloutPath))
}

// StopRollout ends the current rollout, and rolls it back unless keep is set. It requires the operator
// role.
func (c *Client) StopRollout(ctx context.Context, keep bool) (apitype.Rollout, error) {
	return fetch[apitype.Rollout](ctx, c, del(rolloutPath).with(values("keep", strconv.FormatBool(keep))))
}
