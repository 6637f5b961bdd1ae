package serving

import (
	"fmt"
	"log/slog"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/gpupool/gpupool/internal/models/openai"
)

// A corrupt file must not be overwritten.
func TestUsageSurvivesRestart(t *testing.T) {
	file, log := filepath.Join(t.TempDir(), "usage.json"), slog.New(slog.DiscardHandler)
	u := readUsage(file, log)
	u.add(openai.Caller{}, openai.Usage{Model: "m", Tenant: "ann", PromptTokens: 3, OutputTokens: 4})
	u.add(openai.Caller{}, openai.Usage{Model: "m", Tenant: "ann", Error: "unavailable"})
	u.add(openai.Caller{}, openai.Usage{Model: "m", Tenant: "bob"})
	u.flush()
	u = readUsage(file, log)
	u.add(openai.Caller{}, openai.Usage{Model: "m", Tenant: "ann", PromptTokens: 1, OutputTokens: 1})
	if got := u.forModel("m", "ann"); len(got) != 1 || got[0].Requests != 3 || got[0].Failed != 1 || got[0].Prompt != 4 || got[0].Answer != 5 {
		t.Errorf("got %+v", got)
	}
	if got := u.forModel("m", ""); len(got) != 2 {
		t.Errorf("got %+v", got)
	}
	for _, broken := range []string{"{", "", `{"m":3}`} {
		if err := os.WriteFile(file, []byte(broken), 0o600); err != nil {
			t.Fatal(err)
		}
		u = readUsage(file, log)
		u.add(openai.Caller{}, openai.Usage{Model: "m", Tenant: "ann"})
		u.flush()
		if b, err := os.ReadFile(file); err != nil || string(b) != broken || len(u.forModel("m", "")) != 1 {
			t.Errorf("%q became %q (%v)", broken, b, err)
		}
	}
}

func TestUsageByKeyOutlivesReleasesAndModels(t *testing.T) {
	file, log := filepath.Join(t.TempDir(), "usage.json"), slog.New(slog.DiscardHandler)
	if err := os.WriteFile(file, []byte(`{"m":{"ann":{"tenant":"ann","requests":5,"failed":0,"prompt_tokens":50,"completion_tokens":5}}}`), 0o600); err != nil {
		t.Fatal(err)
	}
	u := readUsage(file, log)
	for range 2 {
		u.add(openai.Caller{Key: "k1", KeyName: "wiki"}, openai.Usage{Model: "m", Tenant: "ann", PromptTokens: 3})
	}
	u.archiveModel("m")
	u.flush()
	s := &Serving{usage: readUsage(file, log)}
	got := s.UsageByKey()
	if len(got) != 2 || got[0].Key != "" || got[0].Prompt != 50 || got[1].KeyName != "wiki" || got[1].Prompt != 6 || got[1].Model != "m (removed)" || s.usage.forModel("m", "") != nil {
		t.Errorf("got %+v", got)
	}
}

func TestUsageIsWrittenOnceTheDiskWorks(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		file := filepath.Join(t.TempDir(), "usage.json")
		u := readUsage(file, slog.New(slog.DiscardHandler))
		must(t, os.Mkdir(file, 0o700))
		u.add(openai.Caller{}, openai.Usage{Model: "m", Tenant: "ann"})
		time.Sleep(flushDelay * 3 / 2)
		must(t, os.Remove(file))
		time.Sleep(flushDelay)
		if got := readUsage(file, u.log).requests("m"); got != 1 {
			t.Errorf("got %d requests", got)
		}
	})
}

func TestUsageOfFormerKeysAndTenants(t *testing.T) {
	s := &Serving{usage: readUsage("", nil)}
	for i := range 300 {
		s.usage.add(openai.Caller{Key: fmt.Sprint([]string{"live", "gone"}[i%2], i)}, openai.Usage{Model: "m", Tenant: "ann"})
	}
	s.MergeRevokedUsage(func(key string) bool { return strings.HasPrefix(key, "gone") })
	s.ForgetTenant("ann")
	if rows := s.UsageByKey(); len(rows) != 251 || rows[0].Requests != 50 || s.usage.requests("m") != 300 || s.usage.forModel("m", "ann") != nil {
		t.Errorf("got %d rows, the first %+v", len(rows), rows[0])
	}
}

func TestServersShareTheUsageFile(t *testing.T) {
	file, log := filepath.Join(t.TempDir(), "usage.json"), slog.New(slog.DiscardHandler)
	former, leader := readUsage(file, log), readUsage(file, log)
	count := func(u *usage, model string) {
		u.add(openai.Caller{}, openai.Usage{Model: model, Tenant: "ann"})
		u.flush()
	}
	count(former, "gone")
	count(leader, "m")
	leader.archiveModel("gone")
	count(former, "m")
	count(leader, "m")
	count(former, "m")
	leader.refresh()
	for _, u := range []*usage{former, leader, readUsage(file, log)} {
		if u.requests("m") != 4 || u.forModel("gone", "") != nil || u.requests("gone (removed)") != 1 {
			t.Errorf("got %+v", u.byModel)
		}
	}
}

func TestStoppedAnswerIsNoFailure(t *testing.T) {
	u := readUsage("", slog.New(slog.DiscardHandler))
	u.add(openai.Caller{}, openai.Usage{Model: "m", Error: "unavailable", Disconnected: true, OutputTokens: 7})
	if got := u.forModel("m", "")[0]; got.Requests != 1 || got.Failed != 0 || got.Judged != 0 || got.Answer != 7 {
		t.Errorf("got %+v, want one request of 7 tokens that is neither failed nor judged", got)
	}
}
