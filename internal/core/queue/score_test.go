package queue

import (
	"testing"
	"time"

	"pgregory.net/rapid"

	"github.com/gpupool/gpupool/internal/core/work"
)

// bound is the age at which a task outranks every new one. Priority and latency sensitivity add between -weight and
// 1.5·weight to the score. Fair share adds or takes at most 1-weight, and length takes up to half of that.
func bound(weight float64) time.Duration {
	return time.Duration((2.5*weight+2.5*(1-weight))*float64(WaitPerScorePoint)) + time.Second
}

func drawJob(t *rapid.T, since work.Time) Job {
	j := Job{Since: since, Priority: work.Priority(rapid.IntRange(0, 2).Draw(t, "priority")), LatencySensitive: rapid.Bool().Draw(t, "latency"),
		RunTime: time.Duration(rapid.OneOf(rapid.Int64Range(0, 1<<40), rapid.Int64Range(0, 1<<61)).Draw(t, "length"))}
	if rapid.Bool().Draw(t, "deadline") { // to come or long past
		j.LatestStart = rapid.OneOf(rapid.Just(work.Time(1)), rapid.Just(work.Time(-1<<60)), rapid.Custom(func(t *rapid.T) work.Time {
			return since + work.Time(rapid.Int64Range(-int64(90*24*time.Hour), int64(90*24*time.Hour)).Draw(t, "latest"))
		})).Draw(t, "latest")
	}
	return j
}

func drawStart(t *rapid.T, weight float64) work.Time {
	return HeadStart(rapid.Float64Range(0, 1).Draw(t, "had"), rapid.Float64Range(0.001, 1).Draw(t, "entitled"), weight)
}

// TestAgeWins checks that a task which is older by bound goes first, whatever its other attributes.
func TestAgeWins(t *testing.T) {
	rapid.Check(t, func(t *rapid.T) {
		weight := rapid.Float64Range(0, 1).Draw(t, "weight")
		at := work.Time(rapid.Int64Range(1<<59, 1<<60).Draw(t, "at"))
		a, b := drawJob(t, at), drawJob(t, at.Add(bound(weight)))
		old := SortKey(a, weight) - drawStart(t, weight)
		young := SortKey(b, weight) - drawStart(t, weight)
		if old >= young {
			t.Fatalf("%+v was queued %s earlier, but sorts %s behind %+v", a, bound(weight), time.Duration(old-young), b)
		}
	})
}

// TestPriorityFirst checks two tasks of equal age with the default weight. The one of higher priority goes first, with
// one exception that follows from the score in ../engine/DESIGN.md: fair share and length together are worth up to 0.75,
// and a priority level 0.7. Neither is enough alone.
func TestPriorityFirst(t *testing.T) {
	rapid.Check(t, func(t *rapid.T) {
		at := work.Time(rapid.Int64Range(1<<59, 1<<60).Draw(t, "at"))
		higher, lower := drawJob(t, at), drawJob(t, at)
		higher.LatestStart = 0
		lower.LatestStart = 0
		lower.LatencySensitive = higher.LatencySensitive
		if higher.Priority == lower.Priority {
			t.Skip("equal priorities")
		}
		higherStart, lowerStart := drawStart(t, DefaultWeight), drawStart(t, DefaultWeight)
		if higher.Priority > lower.Priority { // High is the smallest value.
			higher, lower = lower, higher
			higherStart, lowerStart = lowerStart, higherStart
		}

		const day = 24 * time.Hour
		priorityLead := 0.7 * float64(lower.Priority-higher.Priority)
		shareDeficit := float64(lowerStart-higherStart) / float64(4*day)
		lengthDeficit := 0.15 * (min(higher.RunTime.Hours(), 6) - min(lower.RunTime.Hours(), 6)) / 6
		want := time.Duration((priorityLead - shareDeficit - lengthDeficit) * float64(4*day))
		lead := (SortKey(lower, DefaultWeight) - lowerStart).Sub(SortKey(higher, DefaultWeight) - higherStart)
		if (lead - want).Abs() > time.Microsecond {
			t.Fatalf("%+v leads %+v by %s, want %s", higher, lower, lead, want)
		}
		mayLose := higherStart < 0 && lowerStart > 0 && higher.RunTime > lower.RunTime && lower.Priority-higher.Priority == 1
		if lead <= 0 && !mayLose {
			t.Fatalf("%+v goes before %+v", lower, higher)
		}
	})
}

// TestShareAndLengthOutweighOneLevel covers the exception in TestPriorityFirst, which random draws rarely reach.
func TestShareAndLengthOutweighOneLevel(t *testing.T) {
	atTwiceItsShare, unused := HeadStart(1, 0.5, DefaultWeight), HeadStart(0, 0.5, DefaultWeight)
	normal := SortKey(Job{Priority: work.Normal}, DefaultWeight) - unused
	for runTime, wantFirst := range map[time.Duration]bool{3 * time.Hour: true, 5 * time.Hour: false} {
		high := SortKey(Job{Priority: work.High, RunTime: runTime}, DefaultWeight) - atTwiceItsShare
		if first := high < normal; first != wantFirst {
			t.Errorf("a high-priority task of %s goes first: %v, want %v", runTime, first, wantFirst)
		}
	}
}

func TestSortKey(t *testing.T) {
	const at = work.Time(1 << 60)
	base := Job{Since: at, Priority: work.Normal}
	w := DefaultWeight
	step := time.Duration(w * float64(WaitPerScorePoint))
	most := time.Duration((1 - w) / 2 * float64(WaitPerScorePoint))
	turn := func(change func(*Job)) time.Duration {
		j := base
		change(&j)
		return SortKey(j, w).Sub(at)
	}
	for _, x := range []struct {
		name   string
		change func(*Job)
		want   time.Duration
	}{
		{"normal", func(*Job) {}, 0},
		{"high", func(j *Job) { j.Priority = work.High }, -step},
		{"low", func(j *Job) { j.Priority = work.Low }, step},
		{"inference", func(j *Job) { j.LatencySensitive = true }, -step / 2},
		{"longer than the bound", func(j *Job) { j.RunTime = 1000 * time.Hour }, most},
		{"deadline far away", func(j *Job) { j.LatestStart = at.Add(365 * 24 * time.Hour) }, 0},
		{"deadline a step away", func(j *Job) { j.LatestStart = at.Add(step) }, 0},
		{"deadline near", func(j *Job) { j.LatestStart = at.Add(time.Hour) }, time.Hour - step},
		{"deadline now", func(j *Job) { j.LatestStart = at }, -step},
		{"deadline that cannot be met", func(j *Job) { j.LatestStart = at.Add(-1000 * time.Hour) }, -step},
		{"deadline at low priority", func(j *Job) { j.LatestStart, j.Priority = at, work.Low }, -step},
		{"deadline at high priority", func(j *Job) { j.LatestStart, j.Priority = at.Add(time.Hour), work.High }, -step},
	} {
		if got := turn(x.change); (got - x.want).Abs() > time.Microsecond {
			t.Errorf("%s: %s after it came, wanted %s", x.name, got, x.want)
		}
	}
	short, long := turn(func(j *Job) { j.RunTime = time.Hour }), turn(func(j *Job) { j.RunTime = 2 * time.Hour })
	if 0 >= short || short >= long || long > most {
		t.Errorf("run time penalty = %s for one hour and %s for two, want increasing and bounded", short, long)
	}
}

func TestHeadStart(t *testing.T) {
	for _, x := range []struct {
		had, entitled, weight float64
		want                  time.Duration
	}{
		{0, 0.5, 0, WaitPerScorePoint},
		{0.5, 0.5, 0, 0},
		{1, 0.5, 0, -WaitPerScorePoint},
		{1, 0.1, 0, -WaitPerScorePoint},
		{0, 0.5, 0.75, WaitPerScorePoint / 4},
		{0.25, 0.5, 0.5, WaitPerScorePoint / 4},
		{0, 0.5, 1, 0},
		{1, 0, 0, 0},
	} {
		if got := HeadStart(x.had, x.entitled, x.weight); time.Duration(got) != x.want {
			t.Errorf("usage %g, fair share %g, priority weight %g: got %s, want %s", x.had, x.entitled, x.weight, time.Duration(got), x.want)
		}
	}
}
