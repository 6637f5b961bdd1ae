package redis

import (
	"errors"
	"strings"
	"testing"
	"time"

	"github.com/redis/go-redis/v9"
)

func TestSlotMapStaysFresh(t *testing.T) {
	a, err := parse(Options{URL: "redis+cluster://127.0.0.1:1"})
	if err != nil {
		t.Fatal(err)
	}
	c := newClient(a.client).(*redis.ClusterClient)
	defer c.Close()
	if age := c.Options().ClusterStateReloadInterval; age > time.Second {
		t.Errorf("a failover goes unnoticed for %s", age)
	}
}

func TestCertificatesNeedTLS(t *testing.T) {
	if _, err := parse(Options{URL: "redis://127.0.0.1?ca=/ca.pem"}); err == nil || !strings.Contains(err.Error(), "rediss") {
		t.Errorf("got %v, want the advice to use rediss", err)
	}
}

func TestEvictionRisk(t *testing.T) {
	for policy, want := range map[string]int{"noeviction": 0, "volatile-ttl": 1, "volatile-lru": 1, "allkeys-lfu": 1} {
		if got := evictionRisk(policy, "1000"); len(got) != want {
			t.Errorf("%s has the risks %q", policy, got)
		}
	}
}

func TestReplicationRisk(t *testing.T) {
	durable := map[string]string{"appendonly": "yes", "appendfsync": "always"}
	if got := new(Journal).risksFromConfig(durable, 1); len(got) != 1 || !strings.Contains(got[0], "min_replicas") {
		t.Errorf("an asynchronous replica has the risks %q", got)
	}
	if got := evictionRisk("volatile-lru", "1000"); !strings.Contains(got[0], "lease") {
		t.Errorf("got %q, want a warning about the lease", got)
	}
}

func TestTransientErrors(t *testing.T) {
	for reply, want := range map[string]bool{
		"LOADING the dataset": true, "READONLY replica": true, "NOAUTH": false, "OOM": false,
		// The client says these while a Redis Cluster fails over.
		"redis: cluster topology contains a node that is not online: slot 1": true, "redis: CLUSTER SHARDS shard 0 has no master": true,
	} {
		if got := isTransient(errors.New(reply)); got != want {
			t.Errorf("%s: transient is %t", reply, got)
		}
	}
}

func TestCacheEvictsOldest(t *testing.T) {
	var cache recordCache
	for seq := range uint64(maxCachedRecords + 2) {
		cache.push(chainHash(formatSeq(seq+1)), nil)
	}
	for pos, want := range map[position]int{{1, "1"}: 0, {2, "2"}: maxCachedRecords, {3, "3"}: maxCachedRecords - 1, {3, "diverged"}: 0} {
		if got, known := cache.after(pos); len(got) != want || known != (want > 0) {
			t.Errorf("after %v: got %d records, %t; want %d", pos, len(got), known, want)
		}
	}
}
