package engine

import (
	"fmt"
	"math"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/gpupool/gpupool/internal/core/work"
	"github.com/gpupool/gpupool/internal/site/hosttest"
)

// teamLab is one pool in which some tenants always have jobs queued.
type teamLab struct {
	*harness
	t     *testing.T
	hours map[string]float64 // GPU hours by tenant
	most  map[string]int     // the most that a tenant or a team has held
}

// newTeamLab puts the teams among entries into the configuration file, and creates the tenants and the teams' members.
func newTeamLab(t *testing.T, gpus int, entries ...work.Tenant) *teamLab {
	l := &teamLab{newHarness(1, testConfig(), nil), t, map[string]float64{}, map[string]int{}}
	l.ledger = NewHistoryChecker(testConfig())
	var file ConfigureTenants
	var tenants []work.Tenant
	for _, entry := range entries {
		if !work.IsTeam(entry.Name) {
			tenants = append(tenants, entry)
			continue
		}
		file.Teams = append(file.Teams, entry)
		for _, name := range entry.Members {
			tenants = slices.Insert(tenants, 0, work.Tenant{Name: name})
		}
	}
	l.step(file)
	booking := work.BookingRules{MaxDuration: 24 * time.Hour, MaxAdvance: 100 * time.Hour, MaxPerTenant: 3, UnusedTimeout: time.Hour}
	l.setUp(work.Pool{MinRuntime: 10 * time.Minute, Booking: booking}, max(gpus/8, 1), min(gpus, 8), tenants...)
	t.Cleanup(func() {
		if l.err == nil && l.ledger != nil {
			l.err = l.ledger.CheckRecovery(l.e)
		}
		if l.err != nil {
			t.Error(l.err)
		}
	})
	return l
}

func numbered(prefix string, n int) (names []string) {
	for i := range n {
		names = append(names, fmt.Sprint(prefix, i))
	}
	return names
}

func (l *teamLab) pool() string { return l.e.pools.All[0].Name }

func (l *teamLab) job(tenant string, gpus int, runs time.Duration) *Task {
	return l.e.Task(l.submit(work.Spec{Tenant: tenant, Priority: work.Normal, Request: work.Request{GPUs: gpus}}, runs))
}

// refuses checks that an event fails with some words.
func (l *teamLab) refuses(ev Event, words string) {
	l.t.Helper()
	before := l.err
	l.step(ev)
	if l.err == nil || !strings.Contains(l.err.Error(), words) {
		l.t.Errorf("%+v: got %v, want an error with %q", ev, l.err, words)
	}
	l.err = before
}

// waits checks that a task is queued, with some words in its reason.
func (l *teamLab) waits(task *Task, words string) {
	l.t.Helper()
	if msg := l.e.StateReason(task).Msg; !task.IsQueued() || !strings.Contains(msg, words) {
		l.t.Errorf("task %d is %s: %q, want it queued with %q", task.ID, task.State, msg, words)
	}
}

func (l *teamLab) runsNow(tasks ...*Task) {
	l.t.Helper()
	for _, task := range tasks {
		if !task.IsRunning() {
			l.t.Errorf("task %d is %s: %s", task.ID, task.State, l.e.StateReason(task).Msg)
		}
	}
}

// sweep keeps depth jobs of each of these tenants queued. Each runs for half an hour to two hours.
func (l *teamLab) sweep(d time.Duration, depth int, tenants ...string) {
	const tick = 5 * time.Minute
	for end := l.now.Add(d); l.now < end && l.err == nil; l.pass(l.now.Add(tick)) {
		for range depth {
			for _, name := range tenants {
				if l.e.Usage(name).Waiting < depth {
					l.job(name, 1, time.Duration(30+l.rng.IntN(90))*time.Minute)
				}
			}
		}
		for _, x := range slices.Concat(l.e.Teams(), l.e.Tenants()) {
			milli := l.e.Usage(x.Name).Milli
			l.hours[x.Name] += float64(milli) / 1000 * tick.Hours()
			l.most[x.Name] = max(l.most[x.Name], milli)
		}
	}
}

func (l *teamLab) hoursOf(names ...string) (sum, least, most float64) {
	least = math.Inf(1)
	for _, name := range names {
		sum, least, most = sum+l.hours[name], min(least, l.hours[name]), max(most, l.hours[name])
	}
	return sum, least, most
}

// shareAgainstSolo returns the part of three days' GPU hours that some tenants get beside one other, with 60 jobs queued in all.
func shareAgainstSolo(t *testing.T, soloDepth int, names []string, entries ...work.Tenant) (share, least, most float64) {
	l := newTeamLab(t, 8, append(entries, work.Tenant{Name: "team/one", Members: []string{"solo"}})...)
	l.ledger = nil
	for range 72 * 12 {
		for l.e.Usage("solo").Waiting < soloDepth {
			l.job("solo", 1, time.Duration(30+l.rng.IntN(90))*time.Minute)
		}
		l.sweep(5*time.Minute, 60/len(names), names...)
	}
	sum, least, most := l.hoursOf(names...)
	return sum / (sum + l.hours["solo"]), least, most
}

// Older tasks win ties, with teams or without. So a team of ten should get what one tenant with its backlog gets.
func TestTeamsShareWhateverTheirSize(t *testing.T) {
	ten := numbered("big", 10)
	var apart []work.Tenant
	for _, name := range ten {
		apart = append(apart, work.Tenant{Name: name})
	}
	for _, c := range []struct {
		name      string
		soloDepth int
		weight    float64
	}{{"equal backlogs", 60, 1}, {"their backlog is ten times longer", 6, 1}, {"team weight 3, equal backlogs", 60, 3}} {
		share, least, most := shareAgainstSolo(t, c.soloDepth, ten, work.Tenant{Name: "team/big", Weight: c.weight, Members: ten})
		asOne, _, _ := shareAgainstSolo(t, c.soloDepth, ten[:1], work.Tenant{Name: ten[0], Weight: c.weight})
		asTen, _, _ := shareAgainstSolo(t, c.soloDepth, ten, apart...)
		t.Logf("%s: ten tenants %.1f %%, one team %.1f %%, one tenant instead %.1f %%; members got %.1f to %.1f GPU hours",
			c.name, 100*asTen, 100*share, 100*asOne, least, most)
		if math.Abs(share-asOne) > 0.04 || least < 0.8*most || c.name == "equal backlogs" && math.Abs(share-0.5) > 0.05 {
			t.Errorf("%s: that is unfair", c.name)
		}
	}
}

func TestTeamMatesShareTheirLimit(t *testing.T) {
	l := newTeamLab(t, 8, work.Tenant{Name: "team/v", LimitGPUs: 4, Members: []string{"old", "new"}}, work.Tenant{Name: "out"})
	l.ledger = nil
	for range 500 { // This sweep is older by two days.
		l.job("old", 1, time.Hour)
	}
	l.sweep(48*time.Hour, 4, "out")
	clear(l.hours)
	l.sweep(48*time.Hour, 4, "out", "new")
	if _, least, most := l.hoursOf("old", "new"); least < 0.8*most {
		t.Errorf("GPU hours: %v", l.hours)
	}
}

// waitOfWideJob submits a wide job of ann into sweeps that are older. It returns false if that has not started after three days.
func waitOfWideJob(t *testing.T, seed uint64, width int, sweepers []string, entries ...work.Tenant) (time.Duration, bool) {
	l := newTeamLab(t, 8, append(entries, work.Tenant{Name: "out"})...)
	l.ledger = nil
	l.rng = newHarness(seed, testConfig(), nil).rng
	all := append(slices.Clone(sweepers), "out")
	if seed%2 == 1 { // She has had her share, too.
		l.sweep(6*time.Hour, 1, append(all, "ann")...)
		l.cancelAll(func(task *Task) bool { return task.Tenant() == "ann" })
	}
	l.sweep(time.Duration(1+seed)*time.Hour, 30/len(sweepers), all...)
	wide, began := l.job("ann", width, time.Hour).ID, l.now
	for l.now.Sub(began) < 72*time.Hour && l.err == nil {
		if at, hasStarted := l.started[wide]; hasStarted {
			return at.Sub(began), true
		}
		l.sweep(time.Hour, 30/len(sweepers), all...)
	}
	return 0, false
}

func TestTeamMatesSweepsDoNotStarveAWideJob(t *testing.T) {
	seeds := uint64(2)
	if !testing.Short() {
		seeds = uint64(max(hosttest.Scaled(t, 12), 2))
	}
	for _, sweepers := range [][]string{{"bob"}, numbered("mate", 6)} {
		for _, c := range []struct{ limit, guarantee float64 }{{-1, 0}, {0, 0}, {4, 0}, {0, 4}, {4, 4}, {4, 2}, {0, 2}} {
			members := append([]string{"ann"}, sweepers...)
			entries := []work.Tenant{{Name: "team/v", LimitGPUs: c.limit, GuaranteeGPUs: c.guarantee, Members: members}}
			line := fmt.Sprintf("%d sweeping, team's limit %g, guarantee %g:", len(sweepers), c.limit, c.guarantee)
			if c.limit < 0 {
				entries, line = nil, fmt.Sprintf("%d sweeping, no team:", len(sweepers))
				for _, name := range members {
					entries = append(entries, work.Tenant{Name: name})
				}
			}
			for _, width := range []int{1, 2, 4} {
				var longest time.Duration
				for seed := range seeds {
					wait, hasStarted := waitOfWideJob(t, seed, width, sweepers, entries...)
					if longest = max(longest, wait); c.limit >= 0 && (!hasStarted || wait > 8*time.Hour) {
						t.Errorf("%s a job of %d GPUs starved with seed %d (%s)", line, width, seed, wait)
					} else if !hasStarted {
						longest = 72 * time.Hour
					}
				}
				line += fmt.Sprintf("  %d GPUs %s", width, work.FormatDuration(longest))
			}
			t.Log(line)
		}
	}
}

// The sweeper pays for the rule on wide jobs. A stream of them must not starve it in turn.
func TestWideJobsDoNotStarveAMatesSweep(t *testing.T) {
	l := newTeamLab(t, 8, work.Tenant{Name: "team/v", LimitGPUs: 4, Members: []string{"ann", "bob"}}, work.Tenant{Name: "out"})
	l.ledger = nil
	for range 72 * 12 {
		for l.e.Usage("ann").Waiting < 3 {
			l.job("ann", 4, time.Hour)
		}
		l.sweep(5*time.Minute, 8, "bob", "out")
	}
	sum, least, _ := l.hoursOf("ann", "bob")
	t.Logf("GPU hours of 288: wide jobs %.0f, the sweep %.0f; another party %.0f", l.hours["ann"], l.hours["bob"], l.hours["out"])
	if least < 0.35*sum || sum < 0.45*288 { // Each wide job waits for the limit to drain, and then for GPUs.
		t.Error("one of them starves, or too much of the limit is unused")
	}
}
