package tokentotals

import (
	"bufio"
	"bytes"
	"fmt"
	"math/rand/v2"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/gpupool/gpupool/client/apitype"
	"github.com/gpupool/gpupool/internal/server/accounting"
	"github.com/gpupool/gpupool/internal/server/audit"
)

const oneDay = 24 * time.Hour

var april = time.Date(2025, 4, 1, 0, 0, 0, 0, time.UTC)

// fixture is a data directory, and every request that was ever logged in it.
type fixture struct {
	*Totals
	t    testing.TB
	data string
	all  []apitype.ModelRequest
}

func must(t testing.TB, err error) {
	t.Helper()
	if err != nil {
		t.Fatal(err)
	}
}

func newFixture(t testing.TB) *fixture {
	f := &fixture{t: t, data: t.TempDir()}
	f.open()
	t.Cleanup(func() { _ = f.requests.Close() })
	return f
}

func (f *fixture) open() {
	log, err := audit.Open(filepath.Join(f.data, "requests"), audit.Options{Name: "requests"})
	must(f.t, err)
	f.Totals = New(log)
}

func (f *fixture) add(at time.Time, n int) {
	r := apitype.ModelRequest{At: at, Tenant: "ann", Key: fmt.Sprint("k", n%3000), Model: fmt.Sprint("m,\"\n", n%7), Status: "ok", Prompt: 2 + n%90, Cached: 1, Answer: 3}
	f.all = append(f.all, r)
	f.requests.Add(r)
}

// rotate restarts the server with a new file, and keeps so many older ones.
func (f *fixture) rotate(keep int) {
	must(f.t, f.requests.Close())
	prefix := filepath.Join(f.data, "requests", "requests")
	must(f.t, os.Rename(prefix+".jsonl", fmt.Sprintf("%s-%09d.jsonl", prefix, len(f.all))))
	files, _ := filepath.Glob(prefix + "-*")
	for _, file := range files[:max(len(files)-keep, 0)] {
		must(f.t, os.Remove(file))
	}
	f.open()
}

// ask compares an answer with the requests.
func (f *fixture) ask(since, until time.Time) (exact bool, notes string) {
	rows, all, err := f.Sum(f.t.Context(), Period{since, until})
	must(f.t, err)
	left := map[string][4]int64{}
	for _, r := range f.all {
		if x := left[r.Key+r.Model]; !r.At.Before(since) && r.At.Before(until) {
			left[r.Key+r.Model] = [4]int64{x[0] + 1, x[1] + int64(r.Prompt), x[2] + int64(r.Cached), x[3] + int64(r.Answer)}
		}
	}
	differs := func(u apitype.KeyUsage) bool {
		return left[u.Key+u.Model] != [4]int64{u.Requests, u.Prompt, u.Cached, u.Answer}
	}
	return len(rows) == len(left) && !slices.ContainsFunc(rows, differs), strings.Join(all, "; ")
}

func (f *fixture) wantExact(since, until time.Time) {
	f.t.Helper()
	if exact, notes := f.ask(since, until); !exact || notes != "" {
		f.t.Errorf("from %s to %s: exact is %v, with the notes %q", since, until, exact, notes)
	}
}

func (f *fixture) wantNote(since, until time.Time, want string) {
	f.t.Helper()
	if _, notes := f.ask(since, until); !strings.Contains(notes, want) {
		f.t.Errorf("from %s to %s: got the notes %q, want %q", since, until, notes, want)
	}
}

// Through rotations and kills, whole days and what the log covers are exact. Any other period is exact or says so.
func TestDrawnPeriods(t *testing.T) {
	for seed := range uint64(3) {
		rng, f, now := rand.New(rand.NewPCG(seed, 0)), newFixture(t), april
		within := func(d time.Duration) time.Duration { return time.Duration(rng.Int64N(int64(d))) }
		for range 8 {
			began := now
			for range 40 {
				now = now.Add(within(time.Hour))
				f.add(now.Add(-within(time.Hour)), rng.IntN(9)) // Requests are logged when they end.
			}
			if before, err := os.ReadFile(filepath.Join(f.dir, indexFile)); err == nil && rng.IntN(2) == 0 {
				f.Fold()
				must(t, os.WriteFile(filepath.Join(f.dir, indexFile), before, 0o600)) // as if killed before it wrote the index
			}
			f.rotate(1 + rng.IntN(2))
			f.wantExact(began.Add(within(oneDay/4)), now.Add(-within(oneDay/4)))
			f.wantExact(april, now.Truncate(oneDay).Add(oneDay))
			for range 10 {
				since := april.Add(within(now.Sub(april)))
				if exact, notes := f.ask(since, since.Add(within(2*oneDay))); !exact && notes == "" {
					t.Errorf("seed %d: an answer since %s is wrong in silence", seed, since)
				}
			}
		}
	}
}

func TestUpgradeKnowsWhetherTheLogIsWhole(t *testing.T) {
	for _, lost := range []int64{0, 7000} {
		f := newFixture(t)
		f.add(april, 0)
		for range 10 { // Refusals are not in the usage of all time, and must not hide what is lost.
			f.requests.Add(apitype.ModelRequest{At: april.Add(oneDay), Status: "not_found"})
		}
		f.AllTime.add(apitype.KeyUsage{Requests: 1 + lost/1000, Prompt: 5 + lost})
		f.Begin(0)
		f.wantExact(april, april.Add(oneDay))
		if _, notes := f.ask(time.Time{}, april.Add(oneDay)); (notes != "") != (lost > 0) {
			t.Errorf("with %d tokens lost, the notes are %q", lost, notes)
		}
	}
}

func TestFailoverAndRestoreAreNamed(t *testing.T) {
	f := newFixture(t)
	f.add(april.Add(-oneDay), 0)
	f.add(april, 0)
	for term := range uint64(3) {
		f.Begin(term)
		f.wantExact(april, time.Now())
	}
	f.Begin(4)
	f.wantNote(april, time.Now(), "another server")
	f.rotate(0)
	must(t, MarkRestored(f.data, april.Add(oneDay)))
	f.Begin(5)
	f.wantNote(april, time.Now(), "backup")
	f.wantExact(time.Time{}, april)
}

func TestDamagedFileIsKept(t *testing.T) {
	for name, note := range map[string]string{"day-2025-04-01.gz": "damaged", "day-2025-04-02.gz": "", indexFile: "damaged"} {
		f := newFixture(t)
		f.add(april, 0)
		f.Fold()
		f.rotate(0)
		f.add(april.Add(oneDay), 1)
		f.Fold()
		must(t, os.WriteFile(filepath.Join(f.dir, name), []byte("junk"), 0o600))
		f.add(april.Add(oneDay), 2)
		f.wantNote(april, time.Now(), note)
		kept, _ := filepath.Glob(filepath.Join(f.dir, name+".damaged-*"))
		if exact, _ := f.ask(april.Add(oneDay), time.Now()); !exact || len(kept) != 1 {
			t.Errorf("%s: the day that the log has is exact: %v; kept: %v", name, exact, kept)
		}
	}
}

func TestOldestDaysExpire(t *testing.T) {
	f := newFixture(t)
	f.add(april, 0)
	_, err := f.update(func(x *folder) error {
		for i := range accounting.RetentionDays {
			x.ix.addDay(dateOf(april.AddDate(0, 0, 1+i)))
		}
		return x.prune()
	})
	must(t, err)
	f.wantNote(april, april.Add(oneDay), "25 months")
	if _, err := os.Stat(dayFile(f.dir, dateOf(april))); err == nil {
		t.Error("the oldest day's file is still there")
	}
}

func TestNewTenantInheritsNothing(t *testing.T) {
	f := newFixture(t)
	f.add(april, 0)
	f.add(time.Now(), 0)
	f.Fold()
	f.add(time.Now(), 0)
	f.ForgetTenant("ann")
	f.add(time.Now().Add(time.Second), 0)
	rows, _, _ := f.Sum(t.Context(), Period{})
	if len(rows) != 2 || rows[0].Requests != 1 || rows[1].Tenant != "ann (removed)" || rows[1].Requests != 3 {
		t.Errorf("got %+v", rows)
	}
}

func TestRefusalsGetNoRows(t *testing.T) {
	f := newFixture(t)
	f.add(april, 0)
	for i := range 300 {
		f.requests.Add(apitype.ModelRequest{At: april.Add(time.Duration(i) * time.Minute), Model: fmt.Sprint(i), Status: "not_found"})
	}
	f.wantExact(april, april.Add(oneDay))
	f.wantExact(april, april.Add(time.Hour))
}

func FuzzDay(f *testing.F) {
	f.Add([]byte("{\"sources\":{}}\nann,k,wiki,m,1,0,2,1,3,0,0\n"))
	f.Fuzz(func(t *testing.T, b []byte) {
		if d := new(day); d.decode(bufio.NewReader(bytes.NewReader(b))) == nil {
			d.open().add("new", entry{at: april, to: 1})
			if _, ok := d.Sources["new"]; !ok {
				t.Error("a day that was accepted cannot be added to")
			}
		}
	})
}

// BenchmarkThirtyDays has 20 million requests a year, spread evenly over 3,000 keys and 7 models.
func BenchmarkThirtyDays(b *testing.B) {
	const perDay = 55_000
	f := newFixture(b)
	for i := range 30 * perDay {
		f.add(april.Add(time.Duration(i)*(oneDay/perDay)), i)
		f.all = f.all[:0]
	}
	f.Fold()
	for b.Loop() {
		_, _, err := f.Sum(b.Context(), Period{april, april.Add(30 * oneDay)})
		must(b, err)
	}
}

func TestLossIsReportedAfterARestart(t *testing.T) {
	drop := func(f *fixture) { f.requests.Add(func() {}) } // It cannot be encoded.
	for name, c := range map[string]struct {
		beforeRestart   func(*fixture)
		period, allTime bool
	}{
		"clean":      {func(*fixture) {}, false, false},
		"full disk":  {drop, true, true},
		"freed disk": {func(f *fixture) { drop(f); f.Fold() }, true, false},
		"restore":    {func(f *fixture) { must(t, MarkRestored(f.data, april.Add(time.Hour))); f.add(april.Add(oneDay), 1) }, false, true},
		"torn line": {func(f *fixture) {
			file, err := os.OpenFile(filepath.Join(f.data, "requests", "requests.jsonl"), os.O_APPEND|os.O_WRONLY, 0)
			must(t, err)
			fmt.Fprint(file, `{"at":`)
			must(t, file.Close())
		}, false, false},
	} {
		f := newFixture(t)
		f.add(april, 0)
		f.Fold()
		c.beforeRestart(f)
		must(t, f.requests.Close())
		f.open()
		f.Begin(0)
		f.add(april, 2)
		allTime := f.AllTimeLacks()
		if exact, period := f.ask(april, time.Now().Add(time.Hour)); !exact || (period != "") != c.period || (allTime != "") != c.allTime {
			t.Errorf("%s: exact is %t, a period is told %q, and all time %q", name, exact, period, allTime)
		}
	}
}
