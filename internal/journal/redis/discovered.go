package redis

import (
	"context"
	"net"
	"slices"
	"sync"

	"github.com/redis/go-redis/v9"
)

// checkDiscoveredClosed tries the other sentinels and nodes from which the client may learn where the journal is. It asks
// all at once, because sentinels remember peers that are long gone.
func (j *Journal) checkDiscoveredClosed(ctx context.Context) error {
	sentinels, nodes := j.discover(ctx)
	verdicts := make([]error, len(sentinels)+len(nodes))
	var checks sync.WaitGroup
	for i, addr := range sentinels {
		checks.Go(func() { verdicts[i] = j.checkSentinelClosed(ctx, addr) })
	}
	for i, addr := range nodes {
		checks.Go(func() {
			if open, _ := j.answersStranger(ctx, addr, j.address.TLSConfig != nil); open {
				verdicts[len(sentinels)+i] = j.openError(addr)
			}
		})
	}
	checks.Wait()
	if i := slices.IndexFunc(verdicts, func(err error) bool { return err != nil }); i >= 0 {
		return j.tolerateIfBegun(ctx, verdicts[i])
	}
	return nil
}

// discover returns the addresses that the URL's sentinels know, or those of a Cluster's nodes. Whoever does not answer
// contributes none, to the client either.
func (j *Journal) discover(ctx context.Context) (sentinels, nodes []string) {
	var mu sync.Mutex
	add := func(to *[]string, addrs ...string) {
		mu.Lock()
		defer mu.Unlock()
		*to = append(*to, addrs...)
	}
	if cluster, ok := j.client.(*redis.ClusterClient); ok {
		add(&nodes, j.address.Addrs...)
		_ = cluster.ForEachShard(ctx, func(_ context.Context, node *redis.Client) error { // The slot map has been read before.
			add(&nodes, node.Options().Addr)
			return nil
		})
	} else if a := j.address; a.MasterName != "" {
		var asks sync.WaitGroup
		for _, addr := range a.Addrs {
			asks.Go(func() {
				o := probeOptions(addr)
				o.Username, o.Password, o.TLSConfig = a.SentinelUsername, a.SentinelPassword, a.TLSConfig
				c := redis.NewSentinelClient(o)
				defer c.Close()
				if peers, err := c.Sentinels(ctx, a.MasterName).Result(); err == nil {
					add(&sentinels, addressesOf(peers)...)
					add(&nodes, addressesOf(c.Replicas(ctx, a.MasterName).Val())...)
				}
			})
		}
		asks.Wait()
	}
	slices.Sort(sentinels)
	slices.Sort(nodes)
	return slices.Compact(sentinels), slices.Compact(nodes)
}

func addressesOf(instances []map[string]string) (addrs []string) {
	for _, instance := range instances {
		addrs = append(addrs, net.JoinHostPort(instance["ip"], instance["port"]))
	}
	return addrs
}
