package models

import (
	"net/http"
	"path/filepath"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/gpupool/gpupool/internal/journal/redis/redistest"
	"github.com/gpupool/gpupool/internal/site/hosttest"
	"github.com/gpupool/gpupool/internal/site/unittest"
	"github.com/gpupool/gpupool/test/harness"
)

// avoidMidnight keeps a test within one day of UTC.
func avoidMidnight() {
	if left := time.Until(time.Now().Truncate(24 * time.Hour).Add(24 * time.Hour)); left < time.Minute {
		time.Sleep(left)
	}
}

// awaitStored waits until the journal has a key's count. Each of the provider's answers has 100 tokens.
func awaitStored(t *testing.T, s *harness.Server, tokens string) {
	harness.Until(t.Context(), t, "the count is stored", func() bool { return strings.Contains(s.MustRun("events"), "has used "+tokens+" tokens today") })
}

func TestAllowanceOutlivesRestartsAndRotation(t *testing.T) {
	t.Parallel()
	avoidMidnight()
	s, p := newRemoteTeam(t), newProvider(t, "openai")
	s.MustRun(p.flags("cloud", "--for", "ann")...)
	wiki := s.ann
	wiki.key = strings.TrimSpace(s.MustRun("tokens", "create", "--role", "inference", "--tenant", "ann", "--name", "wiki"))
	restart := func(sig syscall.Signal) { s.StopWith(sig); s.Start(); s.Ready(t.Context()) }

	wiki.chat("cloud")
	unittest.Contains(t, "a new allowance", s.MustRun("tokens", "set", "wiki", "--tokens-per-month", "1000000"), "100 of 1000000 tokens this month")
	wiki.chat("cloud") // That is too little for a write of its own.
	restart(syscall.SIGTERM)
	unittest.Contains(t, "after a restart", s.MustRun("tokens", "set", "wiki", "--tokens-per-day", "400"), "200 of 400 tokens today")
	wiki.chat("cloud")
	awaitStored(t, s.Server, "300")
	restart(syscall.SIGKILL)
	wiki.key = strings.TrimSpace(s.MustRun("tokens", "rotate", "wiki"))
	unittest.Equal(t, "its last request", wiki.chat("cloud").status, http.StatusOK)
	refusal := wiki.chat("cloud")
	t.Log(refusal, refusal.header.Get("Retry-After"))
	unittest.Contains(t, "refusal", refusal, "429 "+`{"error":{"message":"this key has used its allowance of 400 tokens a day, which returns on `+
		time.Now().UTC().AddDate(0, 0, 1).Format(time.DateOnly)+" at 00:00 UTC")
	unittest.Equal(t, "requests that went out", len(p.take()), 4)
	unittest.Equal(t, "another key of the tenant", s.ann.chat("cloud").status, http.StatusOK)
	s.MustRun("tokens", "set", "wiki", "--tokens-per-day", "0")
	unittest.Equal(t, "without that allowance", wiki.chat("cloud").status, http.StatusOK)
}

func TestAllowanceOutlivesAFailover(t *testing.T) {
	hosttest.Long(t)
	t.Parallel()
	journal, p := redistest.Start(t), newProvider(t, "openai")
	dir, err := filepath.EvalSymlinks(t.TempDir())
	harness.Must(t, err)
	var all []*harness.Replica
	for range 2 {
		all = append(all, harness.NewReplica(t, filepath.Join(dir, "data"), journal.URL()))
		all[len(all)-1].Start()
	}
	first, second := all[0], all[1]
	if harness.WaitLeader(t.Context(), t, all) == second {
		first, second = second, first
	}
	first.ClientEnv = []string{"GPUPOOL_SERVER=" + first.URL, "GPUPOOL_TOKEN=" + first.Token()} // The shared directory may not name it.
	avoidMidnight()
	setModelSecret(t, first.Server, "KEY", providerKey)
	first.MustRun("tenants", "create", "ann")
	first.MustRun(p.flags("cloud", "--for", "ann")...)
	key := first.MustRun("tokens", "create", "--role", "inference", "--tenant", "ann", "--tokens-per-day", "200")
	wiki := cacheCaller{t, openAIClient{second.URL, strings.TrimSpace(key)}}
	harness.Until(t.Context(), t, "the follower knows the key", func() bool { return wiki.chat("cloud").status == http.StatusOK })
	awaitStored(t, first.Server, "100")
	first.StopWith(syscall.SIGKILL)
	harness.WaitLeader(t.Context(), t, []*harness.Replica{second})
	unittest.Equal(t, "its last request", wiki.chat("cloud").status, http.StatusOK)
	unittest.Contains(t, "the next", wiki.chat("cloud"), "allowance of 200 tokens a day")
}
