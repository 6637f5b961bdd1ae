package redis_test

import (
	"errors"
	"fmt"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/gpupool/gpupool/internal/journal/redis"
	"github.com/gpupool/gpupool/internal/journal/redis/redistest"
	"github.com/gpupool/gpupool/internal/site/hosttest"
	"github.com/gpupool/gpupool/internal/site/unittest"
)

func TestNoJournalBeginsOnAForgetfulRedis(t *testing.T) {
	t.Parallel()
	for _, c := range []struct{ settings, hidden, want string }{
		{"appendfsync everysec", "", ""},
		{"appendonly no", "", "Set appendonly yes"},
		{"appendonly no save 60,1", "", "Set appendonly yes"},
		{"maxmemory-policy allkeys-lru maxmemory 100mb", "", "Set maxmemory-policy noeviction"},
		{"maxmemory-policy allkeys-lru", "", ""},
		{"maxmemory-policy volatile-lru maxmemory 100mb", "", ""},
		{"appendonly no", "-config", ""},
		{"maxmemory-policy allkeys-lfu maxmemory 100mb", "-config", "Set maxmemory-policy noeviction"},
		{"maxmemory-policy allkeys-lfu maxmemory 100mb", "-config -info", ""},
	} {
		settings := strings.Fields(c.settings)
		settings[len(settings)-1] = strings.ReplaceAll(settings[len(settings)-1], ",", " ")
		s := redistest.Start(t, append(settings, "user", "pool on >secret ~* +@all "+c.hidden)...)
		o := redis.Options{URL: fmt.Sprintf("redis://pool:secret@127.0.0.1:%d", s.Port), RefuseForgetful: true}
		unittest.Contains(t, fmt.Sprint("the check of ", c), redis.Check(ctx, o), c.want)
		j := open(t, o)
		_, err := j.Campaign(ctx, "http://server")
		unittest.Contains(t, fmt.Sprint("an election on ", c), err, c.want)
		unittest.Equal(t, fmt.Sprint("nothing is written to ", c), s.Do("DBSIZE") == "0", c.want != "")
		must(t, j.Close())
	}
}

// beginJournal writes a record, as a release without the checks would.
func beginJournal(t *testing.T, o redis.Options) {
	t.Helper()
	o.RefuseForgetful, o.RefuseOpen = false, false
	j := open(t, o)
	_, err := j.Campaign(ctx, "http://old")
	must(t, err)
	_, err = j.Append(ctx, [][]byte{[]byte("a record")})
	must(t, errors.Join(err, j.Close()))
}

// expectTolerated checks that a server leads a journal, although its check fails.
func expectTolerated(t *testing.T, o redis.Options, verdict error) {
	t.Helper()
	if err := redis.Check(ctx, o); !errors.Is(err, verdict) || !errors.Is(err, redis.ErrTolerated) {
		t.Errorf("got %v, want %v to be tolerated", err, verdict)
	}
	_, err := open(t, o).Campaign(ctx, "http://new")
	must(t, err)
}

func TestForgetfulRedisKeepsServingItsJournal(t *testing.T) {
	t.Parallel()
	s := redistest.Start(t, "appendonly", "no")
	o := redis.Options{URL: s.URL(), RefuseForgetful: true}
	beginJournal(t, o)
	expectTolerated(t, o, redis.ErrForgetful)
	s.Do("CONFIG", "SET", "appendonly", "yes")
	must(t, redis.Check(ctx, o))
}

func TestForgetfulRedisThatStartsLater(t *testing.T) {
	t.Parallel()
	s := redistest.Start(t, "appendonly", "no")
	s.Stop(syscall.SIGKILL)
	j := open(t, redis.Options{URL: s.URL(), RefuseForgetful: true, AllowUnreachable: true})
	s.Up()
	if _, err := j.Campaign(ctx, "http://server"); !errors.Is(err, redis.ErrForgetful) {
		t.Errorf("got %v, want a refusal", err)
	}
}

func TestStrangersOnADiscoveredSentinel(t *testing.T) {
	t.Parallel()
	hosttest.RequirePrograms(t, "redis-sentinel")
	primary := redistest.Start(t)
	for range 2 {
		waitForReplica(redistest.Start(t, "replicaof", fmt.Sprint("127.0.0.1 ", primary.Port)))
	}
	named, other := sentinel(t, primary.Port), sentinel(t, primary.Port)
	port := func(address string) string { return strings.TrimPrefix(address, "127.0.0.1:") }
	poll(func() bool {
		return strings.Contains(cli(port(named), "sentinel", "sentinels", "primary"), port(other))
	})
	o := redis.Options{URL: "redis+sentinel://" + redistest.UserInfo + named + "/primary", SentinelPasswordFile: redistest.PasswordFile(t), RefuseOpen: true}
	must(t, redis.Check(ctx, o))
	cli(port(other), "ACL", "SETUSER", "default", "nopass")
	_, err := redis.Open(ctx, o)
	unittest.Contains(t, "a new journal", err, other+" answers without a password")
	beginJournal(t, o)
	expectTolerated(t, o, redis.ErrOpenToStrangers)
}

func TestStrangersOnAnotherShard(t *testing.T) {
	t.Parallel()
	bus := fmt.Sprint(hosttest.FreePort(t))
	own := redistest.Start(t, "cluster-enabled", "yes", "cluster-port", fmt.Sprint(hosttest.FreePort(t)))
	other := redistest.Start(t, "cluster-enabled", "yes", "cluster-port", bus)
	own.Do("CLUSTER", "ADDSLOTSRANGE", "1", "16383")
	other.Do("CLUSTER", "ADDSLOTS", "0")
	own.Do("CLUSTER", "MEET", "127.0.0.1", fmt.Sprint(other.Port), bus)
	poll(func() bool { return strings.Contains(own.Do("CLUSTER", "INFO"), "cluster_state:ok") })
	url := strings.Replace(own.URL(), "redis:", "redis+cluster:", 1)
	expectOpen(t, url, "")
	other.Do("ACL", "SETUSER", "default", "nopass")
	expectOpen(t, url, fmt.Sprint(":", other.Port))
}

// poll waits for another process. Only the test's own timeout ends that.
func poll(isDone func() bool) {
	for !isDone() {
		time.Sleep(20 * time.Millisecond)
	}
}
