package redis

import (
	"context"
	"fmt"
	"strings"

	"github.com/redis/go-redis/v9"
)

// Risks returns a warning for each Redis setting that could lose acknowledged writes. If the user may not read the
// configuration, it lists the settings to check by hand.
func (j *Journal) Risks(ctx context.Context) ([]string, error) {
	if err := j.checkOpen(ctx); err != nil {
		return nil, err
	}
	callCtx, cancel := context.WithTimeout(ctx, callTimeout)
	defer cancel()
	node, err := j.node(callCtx)
	if err != nil {
		return nil, j.translate("inspect", err)
	}
	// Test with no-op calls that this user may run what gpupool's leader needs: EVAL, and WAIT if replicas are required.
	// With Fsync it uses WAITAOF instead, which requireFsync tests.
	err = node.Eval(callCtx, "return 1", []string{j.keys.meta}).Err()
	if err == nil && j.opts.MinReplicas > 0 && !j.opts.Fsync {
		err = node.Do(callCtx, "wait", 0, 1).Err()
	}
	if err != nil {
		return nil, j.translate("use", err)
	}
	config, err := readConfig(callCtx, node)
	switch {
	case err != nil && isTransient(err):
		return nil, j.translate("inspect", err)
	case err != nil || config["appendonly"] == "": // Some hosted ones answer with nothing.
		return risksFromInfo(callCtx, node), nil
	}
	replicas := -1
	if info, err := node.Info(callCtx, "replication").Result(); err == nil {
		fmt.Sscan(infoField(info, "connected_slaves"), &replicas) //nolint:errcheck // stays unknown
	}
	return j.risksFromConfig(config, replicas), nil
}

// risksFromConfig evaluates the result of CONFIG GET. replicas is -1 if unknown.
func (j *Journal) risksFromConfig(config map[string]string, replicas int) (out []string) {
	waitsForReplicas := j.opts.MinReplicas > 0
	switch {
	case config["appendonly"] != "yes" && config["save"] == "":
		out = append(out, "Redis keeps nothing on disk (appendonly no, save \"\"): a restart of it loses everything. "+
			"Set appendonly yes and appendfsync always")
	case config["appendonly"] != "yes":
		out = append(out, fmt.Sprintf("Redis saves to disk only periodically (appendonly no, save %q): "+
			"a crash of it loses up to minutes of acknowledged work. Set appendonly yes and appendfsync always",
			config["save"]))
	case config["appendfsync"] == "everysec" && !j.opts.Fsync:
		out = append(out, "a crash of the Redis host loses up to a second or two of acknowledged work (appendfsync everysec). "+
			"Set appendfsync always, or journal.min_replicas")
	case config["appendfsync"] == "no":
		out = append(out, "a crash of the Redis host loses unsynced writes, up to half a minute (appendfsync no). Set appendfsync always")
	}
	if !waitsForReplicas && replicas != 0 { // Redis has replicas, or may have.
		out = append(out, "a failover to a replica loses unreplicated writes; "+
			"a running gpupool server restores them, and otherwise none becomes leader. Set journal.min_replicas to 1 or more")
	}
	if waitsForReplicas && replicas >= 0 && replicas < j.opts.MinReplicas {
		out = append(out, fmt.Sprintf("journal.min_replicas is %d and Redis has %d replicas now: nothing can be stored until there are more",
			j.opts.MinReplicas, replicas))
	}
	return append(out, evictionRisk(config["maxmemory-policy"], config["maxmemory"])...)
}

func evictionRisk(policy, maxmemory string) []string {
	if policy == "" || policy == "noeviction" || maxmemory == "0" {
		return nil
	}
	victim := "the journal"
	if strings.HasPrefix(policy, "volatile") { // These policies evict only keys with an expiry.
		victim = "the leader's lease"
	}
	return []string{fmt.Sprintf("Redis evicts keys when its memory is full (maxmemory-policy %s): it would evict %s. Set noeviction",
		policy, victim)}
}

// risksFromInfo is the fallback for users without permission for CONFIG GET.
func risksFromInfo(ctx context.Context, node *redis.Client) []string {
	out := []string{"this user may not read Redis's configuration (CONFIG GET), so check it yourself: " +
		"appendonly yes, appendfsync always, maxmemory-policy noeviction"}
	info, err := node.Info(ctx, "persistence").Result()
	if err == nil && infoField(info, "aof_enabled") == "0" {
		out = append(out, "Redis saves to disk only periodically, if at all (aof_enabled:0): a crash of it loses acknowledged work. "+
			"Set appendonly yes and appendfsync always")
	}
	info, _ = node.Info(ctx, "memory").Result() // INFO may be forbidden too.
	return append(out, evictionRisk(infoField(info, "maxmemory_policy"), infoField(info, "maxmemory"))...)
}

func infoField(info, name string) string {
	for line := range strings.Lines(info) {
		if v, ok := strings.CutPrefix(line, name+":"); ok {
			return strings.TrimSpace(v)
		}
	}
	return ""
}
