package access

import (
	"bytes"
	"errors"
	"fmt"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/gpupool/gpupool/internal/journal/memory"
	"github.com/gpupool/gpupool/internal/journal/redis"
	"github.com/gpupool/gpupool/internal/journal/redis/redistest"
)

func sharedJournal(t *testing.T) *redis.Journal {
	t.Helper()
	j, err := redis.Open(t.Context(), redis.Options{URL: redistest.Start(t, "appendonly", "no").URL(), Lease: time.Hour})
	must(t, err)
	t.Cleanup(func() { _ = j.Close() })
	_, err = j.Campaign(t.Context(), "http://leader")
	must(t, err)
	return j
}

func keyYAML(t *testing.T, key string) string {
	t.Helper()
	if key == "" {
		return ""
	}
	return fmt.Sprintf("journal: {encryption_key_file: %q}", tempFile(t, "key", key))
}

func TestEncryptedFailover(t *testing.T) {
	key := strings.Repeat("k", 32)
	for name, c := range map[string]struct {
		first, next string
		readable    bool
	}{
		"no key":          {"", "", true},
		"key added later": {"", key, true},
		"same key":        {key, key + "\n", true},
		"wrong key":       {key, key + "x", false},
		"missing key":     {key, "", false},
	} {
		t.Run(name, func(t *testing.T) {
			j := sharedJournal(t)
			first := openAccess(t, keyYAML(t, c.first))
			must(t, first.secrets.Set("a", "KEY", "hunter2"))
			must(t, errors.Join(first.EnableMirror(j), first.SyncSecretsAsLeader(t.Context())))
			stored, err := j.File(t.Context(), "secrets/a/KEY")
			must(t, err)
			if bytes.Contains(stored, []byte("hunter2")) != (c.first == "") {
				t.Errorf("Redis holds %q", stored)
			}

			next := openAccess(t, keyYAML(t, c.next))
			err = errors.Join(next.EnableMirror(j), next.SyncSecretsAsLeader(t.Context()))
			if !c.readable {
				if !strings.Contains(fmt.Sprint(err), "a key that this server lacks") {
					t.Errorf("got %v", err)
				}
				return
			}
			must(t, err)
			if env, err := next.secrets.Env("a", []string{"KEY"}); !slices.Equal(env, []string{"KEY=hunter2"}) {
				t.Errorf("the next leader reads %q, %v", env, err)
			}
			if now := time.Now(); !slices.Contains(next.admin.Hashes(now), first.admin.Hashes(now)[0]) {
				t.Error("the next leader rejects the first one's admin token")
			}
		})
	}
}

func TestShortEncryptionKey(t *testing.T) {
	a := openAccess(t, keyYAML(t, "short"))
	must(t, errors.Join(a.EnableMirror(memory.New()), a.SyncSecretsAsLeader(t.Context()))) // A local journal does not use the key.
	if err := a.EnableMirror(sharedJournal(t)); !strings.Contains(fmt.Sprint(err), "at least 32 characters") {
		t.Errorf("got %v", err)
	}
}
