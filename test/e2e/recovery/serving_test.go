package recovery

import (
	"os"
	"path/filepath"
	"runtime"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/gpupool/gpupool/client/apitype"
	"github.com/gpupool/gpupool/internal/journal/redis/redistest"
	"github.com/gpupool/gpupool/internal/site/hosttest"
	"github.com/gpupool/gpupool/test/harness"
)

// startPair returns a leader and a follower that serve the model "chat".
func startPair(t *testing.T, redis *redistest.Server, spec apitype.ModelSpec) (servers []*harness.Replica) {
	t.Helper()
	data, config := filepath.Join(t.TempDir(), "data"), filepath.Join(t.TempDir(), "config.yaml")
	harness.Must(t, os.WriteFile(config, []byte("journal: {lease: 10s} # A busy machine must not end a term.\n"), 0o600))
	for n := range 2 {
		servers = append(servers, harness.NewReplica(t, data, redis.URL(), "--config", config))
		servers[n].Start()
		harness.WaitLeader(t.Context(), t, servers)
	}
	addChatModel(t, servers[0], spec)
	return servers
}

func awaitChat(t *testing.T, server *harness.Replica, what string, holds func(apitype.Model) bool) {
	t.Helper()
	harness.Until(t.Context(), t, what, func() bool {
		m, err := adminOf(server).Model(t.Context(), "chat")
		return err == nil && holds(m)
	})
}

// awaitUsage returns the model's usage once it has that many requests.
func awaitUsage(t *testing.T, server *harness.Replica, requests int64) (usage apitype.ModelUsage) {
	t.Helper()
	awaitChat(t, server, "all requests are counted", func(m apitype.Model) bool {
		usage = append(m.Usage, usage)[0]
		return usage.Requests >= requests
	})
	return usage
}

// A leader that is asked to stop hands over while it streams. Its successor takes over its queue, and neither overloads
// nor stops the engine that still works for it.
func TestLeaderHandsOverUnderStreams(t *testing.T) {
	if runtime.GOOS != "linux" {
		t.Skip("not on this host: a worker finds open requests in /proc")
	}
	hosttest.Long(t)
	t.Parallel()
	servers := startPair(t, redistest.Start(t), apitype.ModelSpec{Parallel: 2, Copies: 1, WaitTimeout: "10m"})
	old, next := servers[0], servers[1]
	running := openStreams(t, servers)
	queued := []*chatStream{openStream(t, old), openStream(t, next)}
	isFull := func(m apitype.Model) bool { return m.Running == 2 && m.Waiting == 2 }
	awaitChat(t, old, "two requests run and two wait", isFull)

	old.Signal(syscall.SIGTERM)
	harness.WaitLeader(t.Context(), t, servers[1:])
	awaitChat(t, next, "the successor sees the same", isFull)
	finish(running[0])
	harness.Must(t, os.WriteFile(queued[1].endFile, nil, 0o600)) // Either may be first.
	finish(queued...)

	_, err := adminOf(next).UnloadModel(t.Context(), "chat")
	harness.Must(t, err)
	awaitChat(t, next, "the engine waits for its last stream", func(m apitype.Model) bool { return m.Unloading && m.Running == 1 })
	finish(running[1])
	awaitChat(t, next, "the engine stops", func(m apitype.Model) bool { return m.State == "cold" })
	harness.Must(t, old.Cmd.Wait())
	if usage := awaitUsage(t, next, 4); usage.Requests != 4 || usage.Failed != 0 {
		t.Errorf("the two servers have counted %+v, want 4 answered requests", usage)
	}
}

// Without Redis, open streams finish. New requests wait, and that wait makes them bad.
func TestStreamsOutliveRedis(t *testing.T) {
	hosttest.Long(t)
	t.Parallel()
	redis := redistest.Start(t)
	servers := startPair(t, redis, apitype.ModelSpec{FirstToken: "2s"})
	during, after := openStreams(t, servers), openStreams(t, servers)
	redis.Signal(syscall.SIGSTOP)
	defer redis.Signal(syscall.SIGCONT)
	harness.Until(t.Context(), t, "the lease expires", func() bool { return strings.Contains(servers[0].Log.String(), "no longer the leader") })
	finish(during...)
	delayed := []*chatStream{openStream(t, servers[0]), openStream(t, servers[1])}
	time.Sleep(6 * time.Second) // The length of the outage.
	redis.Signal(syscall.SIGCONT)
	leader := harness.WaitLeader(t.Context(), t, servers)
	finish(after...)
	before := awaitUsage(t, leader, 4)
	finish(delayed...)
	if usage := awaitUsage(t, leader, 6); usage.Judged != 6 || usage.Good != before.Good || usage.Failed != 0 {
		t.Errorf("two delayed requests have changed the usage from %+v to %+v", before, usage)
	}
}

func TestBatchSurvivesAHandover(t *testing.T) {
	hosttest.Long(t)
	t.Parallel()
	servers := startPair(t, redistest.Start(t), apitype.ModelSpec{Parallel: 1, WaitTimeout: "10m"})
	blocker := openStreams(t, servers[:1])
	var batch []*chatStream
	for range 30 {
		batch = append(batch, openChat(t, servers[1], false /* stream */))
		harness.Must(t, os.WriteFile(batch[len(batch)-1].endFile, nil, 0o600))
	}
	awaitChat(t, servers[0], "the batch waits", func(m apitype.Model) bool { return m.Waiting == len(batch) })
	servers[0].Signal(syscall.SIGTERM)
	harness.WaitLeader(t.Context(), t, servers[1:])
	finish(append(blocker, batch...)...)
}
