package redis

import (
	"context"
	"strings"

	"github.com/redis/go-redis/v9"

	"github.com/gpupool/gpupool/internal/journal"
)

// RequireDurable fails with ErrForgetful if the options ask for it, and a journal would begin on a Redis that can forget
// it. Campaign calls it too. It asks only until Redis has passed once.
func (j *Journal) RequireDurable(ctx context.Context) error {
	if !j.opts.RefuseForgetful || j.knownDurable.Load() {
		return nil
	}
	err := j.logIfTolerated(j.checkDurable(ctx))
	j.knownDurable.Store(err == nil)
	return err
}

func (j *Journal) checkDurable(ctx context.Context) error {
	ctx, cancel := context.WithTimeout(ctx, callTimeout)
	defer cancel()
	node, err := j.node(ctx)
	if err != nil {
		return err
	}
	config, err := readConfig(ctx, node)
	if err != nil && isTransient(err) {
		return err
	}
	if config["maxmemory-policy"] == "" {
		// INFO tells what a hosted Redis evicts, but not whether it persists: some do that by other means than their own file.
		info := node.Info(ctx, "memory").Val()
		config["maxmemory-policy"], config["maxmemory"] = infoField(info, "maxmemory_policy"), infoField(info, "maxmemory")
	}
	var losses, remedies []string
	if config["appendonly"] == "no" {
		losses = append(losses, "in a crash (appendonly no)")
		remedies = append(remedies, "appendonly yes")
	}
	if policy, limit := config["maxmemory-policy"], config["maxmemory"]; strings.HasPrefix(policy, "allkeys-") && limit != "0" && limit != "" {
		losses = append(losses, "when its memory is full (maxmemory-policy "+policy+")")
		remedies = append(remedies, "maxmemory-policy noeviction")
	}
	if losses == nil {
		return nil
	}
	return j.tolerateIfBegun(ctx, journal.Wrapf(ErrForgetful, journal.ErrFailed,
		"journal %s: Redis can forget all tasks, keys and secrets %s. Set %s on every node, with CONFIG SET and then in its "+
			"configuration file. To accept that loss instead, set journal.accept_loss: true",
		j.name, strings.Join(losses, " and "), strings.Join(remedies, " and ")))
}

// readConfig returns the settings that decide what Redis can lose. After an error it has those that came before.
func readConfig(ctx context.Context, node *redis.Client) (map[string]string, error) {
	config := map[string]string{}
	for _, name := range []string{"appendonly", "appendfsync", "save", "maxmemory", "maxmemory-policy"} {
		got, err := node.ConfigGet(ctx, name).Result()
		if err != nil {
			return config, err
		}
		config[name] = got[name]
	}
	return config, nil
}
