package redis

import (
	"context"
	"errors"

	"github.com/redis/go-redis/v9"
)

// slotsOnly is a hook that makes the Cluster client read its slot map from CLUSTER SLOTS, by failing CLUSTER SHARDS.
// After a failover, Redis 7.2.0 to 7.2.5 leave the new primary's slots out of CLUSTER SHARDS, so the client would not
// find the journal while the old primary is down (Redis issue 13414).
type slotsOnly struct{}

// DialHook implements redis.Hook.
func (slotsOnly) DialHook(next redis.DialHook) redis.DialHook { return next }

// ProcessPipelineHook implements redis.Hook.
func (slotsOnly) ProcessPipelineHook(next redis.ProcessPipelineHook) redis.ProcessPipelineHook {
	return next
}

// ProcessHook implements redis.Hook.
func (slotsOnly) ProcessHook(next redis.ProcessHook) redis.ProcessHook {
	return func(ctx context.Context, cmd redis.Cmder) error {
		if _, isShards := cmd.(*redis.ClusterShardsCmd); !isShards {
			return next(ctx, cmd)
		}
		// If both commands fail, the client reports only this one's error. So that must be the error of CLUSTER SLOTS.
		if err := next(ctx, redis.NewClusterSlotsCmd(ctx, "cluster", "slots")); err != nil {
			return err
		}
		return &transientError{errors.New("the node stopped answering CLUSTER SLOTS")}
	}
}
