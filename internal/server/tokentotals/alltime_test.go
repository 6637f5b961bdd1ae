package tokentotals

import (
	"fmt"
	"log/slog"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/gpupool/gpupool/client/apitype"
)

// A corrupt file must not be overwritten.
func TestUsageSurvivesRestart(t *testing.T) {
	file, log := filepath.Join(t.TempDir(), "usage.json"), slog.New(slog.DiscardHandler)
	u := ReadAllTime(file, log)
	u.add(apitype.KeyUsage{Model: "m", Tenant: "ann", Prompt: 3, Answer: 4, Requests: 1})
	u.add(apitype.KeyUsage{Model: "m", Tenant: "ann", Failed: 1, Requests: 1})
	u.add(apitype.KeyUsage{Model: "m", Tenant: "bob", Requests: 1})
	u.flush()
	u = ReadAllTime(file, log)
	u.add(apitype.KeyUsage{Model: "m", Tenant: "ann", Prompt: 1, Answer: 1, Requests: 1})
	if got := u.OfModel("m", "ann"); len(got) != 1 || got[0].Requests != 3 || got[0].Failed != 1 || got[0].Prompt != 4 || got[0].Answer != 5 {
		t.Errorf("got %+v", got)
	}
	if got := u.OfModel("m", ""); len(got) != 2 {
		t.Errorf("got %+v", got)
	}
	for _, broken := range []string{"{", "", `{"m":3}`} {
		if err := os.WriteFile(file, []byte(broken), 0o600); err != nil {
			t.Fatal(err)
		}
		u = ReadAllTime(file, log)
		u.add(apitype.KeyUsage{Model: "m", Tenant: "ann", Requests: 1})
		u.flush()
		if b, err := os.ReadFile(file); err != nil || string(b) != broken || len(u.OfModel("m", "")) != 1 {
			t.Errorf("%q became %q (%v)", broken, b, err)
		}
	}
}

func TestByKeyOutlivesReleasesAndModels(t *testing.T) {
	file, log := filepath.Join(t.TempDir(), "usage.json"), slog.New(slog.DiscardHandler)
	if err := os.WriteFile(file, []byte(`{"m":{"ann":{"tenant":"ann","requests":5,"failed":0,"prompt_tokens":50,"completion_tokens":5}}}`), 0o600); err != nil {
		t.Fatal(err)
	}
	u := ReadAllTime(file, log)
	for range 2 {
		u.add(apitype.KeyUsage{Model: "m", Tenant: "ann", Prompt: 3, Key: "k1", KeyName: "wiki", Requests: 1})
	}
	u.ForgetModel("m")
	u.flush()
	u = ReadAllTime(file, log)
	got := u.ByKey()
	if len(got) != 2 || got[0].Key != "" || got[0].Prompt != 50 || got[1].KeyName != "wiki" || got[1].Prompt != 6 || got[1].Model != "m (removed)" || u.OfModel("m", "") != nil {
		t.Errorf("got %+v", got)
	}
}

func TestUsageIsWrittenOnceTheDiskWorks(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		file := filepath.Join(t.TempDir(), "usage.json")
		u := ReadAllTime(file, slog.New(slog.DiscardHandler))
		must(t, os.Mkdir(file, 0o700))
		u.add(apitype.KeyUsage{Model: "m", Tenant: "ann", Requests: 1})
		time.Sleep(flushDelay * 3 / 2)
		must(t, os.Remove(file))
		time.Sleep(flushDelay)
		if got := ReadAllTime(file, u.log).Requests("m"); got != 1 {
			t.Errorf("got %d requests", got)
		}
	})
}

func TestUsageOfFormerKeysAndTenants(t *testing.T) {
	u := ReadAllTime("", nil)
	for i := range 300 {
		u.add(apitype.KeyUsage{Model: "m", Tenant: "ann", Key: fmt.Sprint([]string{"live", "gone"}[i%2], i), Requests: 1})
	}
	u.MergeRevoked(func(key string) bool { return strings.HasPrefix(key, "gone") })
	u.forgetTenant("ann")
	if rows := u.ByKey(); len(rows) != 251 || rows[0].Requests != 50 || u.Requests("m") != 300 || u.OfModel("m", "ann") != nil {
		t.Errorf("got %d rows, the first %+v", len(rows), rows[0])
	}
}

func TestServersShareTheUsageFile(t *testing.T) {
	file, log := filepath.Join(t.TempDir(), "usage.json"), slog.New(slog.DiscardHandler)
	former, leader := ReadAllTime(file, log), ReadAllTime(file, log)
	count := func(u *AllTime, model string) {
		u.add(apitype.KeyUsage{Model: model, Tenant: "ann", Requests: 1})
		u.flush()
	}
	count(former, "gone")
	count(leader, "m")
	leader.ForgetModel("gone")
	count(former, "m")
	count(leader, "m")
	count(former, "m")
	leader.refresh()
	for _, u := range []*AllTime{former, leader, ReadAllTime(file, log)} {
		if u.Requests("m") != 4 || u.OfModel("gone", "") != nil || u.Requests("gone (removed)") != 1 {
			t.Errorf("got %+v", u.byModel)
		}
	}
}
