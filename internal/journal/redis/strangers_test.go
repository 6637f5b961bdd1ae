package redis_test

import (
	"errors"
	"fmt"
	"strings"
	"syscall"
	"testing"

	"github.com/gpupool/gpupool/internal/journal/redis"
	"github.com/gpupool/gpupool/internal/journal/redis/redistest"
	"github.com/gpupool/gpupool/internal/site/hosttest"
)

// expectOpen checks both ways of asking. address is the one that the refusal must name, or "" if there must be none.
func expectOpen(t *testing.T, url, address string) {
	t.Helper()
	j, openErr := redis.Open(ctx, redis.Options{URL: url, RefuseOpen: true})
	if openErr == nil {
		must(t, j.Close())
	}
	for _, err := range []error{openErr, redis.Check(ctx, redis.Options{URL: url})} {
		isRefusal := errors.Is(err, redis.ErrOpenToStrangers) && strings.Contains(err.Error(), address+" answers without a password")
		if address == "" && err != nil || address != "" && !isRefusal {
			t.Errorf("%s: got %v, want a refusal of %q", url, err, address)
		}
	}
}

// withDefaultUser starts a Redis with the user pool beside a default user that has these rules.
func withDefaultUser(t *testing.T, rules string, settings ...string) *redistest.Server {
	s := redistest.Start(t, append(settings, "appendonly", "no", "user", "pool on >secret ~* +@all")...)
	s.Do(strings.Fields("ACL SETUSER default reset " + rules)...)
	return s
}

const openRules = "on nopass ~* +@all"

func TestStrangersByDefaultUser(t *testing.T) {
	t.Parallel()
	for rules, isOpen := range map[string]bool{
		openRules:                   true,
		"on nopass ~* +@read":       true,
		"on nopass ~* +@write":      true,
		"on nopass ~other:* +@all":  true, // It can give itself the rest.
		"on nopass ~other:* +@read": false,
		"on nopass +ping":           false,
		"on >another ~* +@all":      false,
		"off":                       false,
	} {
		port, want := withDefaultUser(t, rules).Port, ""
		if isOpen {
			want = fmt.Sprint(":", port)
		}
		expectOpen(t, fmt.Sprintf("redis://pool:secret@127.0.0.1:%d/3", port), want)
	}
}

func TestStrangersBesideASocket(t *testing.T) {
	t.Parallel()
	expectOpen(t, "unix://"+withDefaultUser(t, openRules, "port", "0").Sock, "")
	s := withDefaultUser(t, openRules)
	expectOpen(t, "unix://"+s.Sock, fmt.Sprint(":", s.Port))
}

func TestStrangersWithTLS(t *testing.T) {
	t.Parallel()
	ca, cert, key := certificate(t, t.TempDir())
	for _, c := range []struct{ authClients, plainPort, open string }{
		{"yes", "0", ""}, {"optional", "0", "TLS"}, {"yes", fmt.Sprint(hosttest.FreePort(t)), "plain"},
	} {
		port := fmt.Sprint(hosttest.FreePort(t))
		withDefaultUser(t, openRules, "port", c.plainPort, "tls-port", port,
			"tls-cert-file", cert, "tls-key-file", key, "tls-ca-cert-file", ca, "tls-auth-clients", c.authClients)
		url := fmt.Sprintf("rediss://127.0.0.1:%s?ca=%s&cert=%s&key=%s", port, ca, cert, key)
		expectOpen(t, url, map[string]string{"TLS": port, "plain": c.plainPort}[c.open])
	}
}

func TestStrangersOnCluster(t *testing.T) {
	t.Parallel()
	s := singleNodeCluster(t)
	url := strings.Replace(s.URL(), "redis:", "redis+cluster:", 1)
	expectOpen(t, url, "")
	s.Do("ACL", "SETUSER", "default", "nopass")
	expectOpen(t, url, fmt.Sprint(":", s.Port))
}

func TestStrangersWithSentinel(t *testing.T) {
	t.Parallel()
	hosttest.RequirePrograms(t, "redis-sentinel")
	nodes := []*redistest.Server{redistest.Start(t)}
	for range 2 {
		nodes = append(nodes, redistest.Start(t, "replicaof", fmt.Sprint("127.0.0.1 ", nodes[0].Port)))
		waitForReplica(nodes[len(nodes)-1])
	}
	address := sentinel(t, nodes[0].Port)
	o := redis.Options{URL: "redis+sentinel://" + redistest.UserInfo + address + "/primary", SentinelPasswordFile: redistest.PasswordFile(t)}
	must(t, redis.Check(ctx, o))
	expectRefusal := func(address string) {
		t.Helper()
		if err := redis.Check(ctx, o); !errors.Is(err, redis.ErrOpenToStrangers) || !strings.Contains(err.Error(), address+" answers") {
			t.Errorf("got %v, want a refusal of %s", err, address)
		}
	}
	// They are opened in the reverse order of the checks, so that each is the first to be found.
	cli(strings.TrimPrefix(address, "127.0.0.1:"), "ACL", "SETUSER", "default", "nopass")
	expectRefusal(address)
	for _, node := range []*redistest.Server{nodes[2], nodes[0]} {
		node.Do("ACL", "SETUSER", "default", "nopass")
		expectRefusal(fmt.Sprint(":", node.Port))
	}
}

func TestStrangersOnARedisThatStartsLater(t *testing.T) {
	t.Parallel()
	s := redistest.Start(t, "requirepass", "")
	s.Stop(syscall.SIGKILL)
	o := redis.Options{URL: redis.Redact(s.URL()), RefuseOpen: true, AllowUnreachable: true}
	if err := redis.Check(ctx, o); err == nil || errors.Is(err, redis.ErrOpenToStrangers) {
		t.Errorf("while it is down: %v", err)
	}
	j := open(t, o)
	s.Up()
	if _, err := j.Campaign(ctx, "http://server"); !errors.Is(err, redis.ErrOpenToStrangers) {
		t.Errorf("got %v, want a refusal", err)
	}
	if keys := s.Do("DBSIZE"); keys != "0" {
		t.Errorf("it has written %s keys", keys)
	}
}
