package queue_test

import (
	"fmt"
	"time"

	"github.com/gpupool/gpupool/internal/core/queue"
	"github.com/gpupool/gpupool/internal/core/work"
)

// How sort keys follow from the formula of ../engine/DESIGN.md.
func ExampleSortKey() {
	at := func(clock string) work.Time {
		t, _ := time.Parse("2006-01-02 15:04", "2026-12-02 "+clock)
		return work.TimeOf(t)
	}
	const weight = 0.7
	for _, x := range []struct {
		name          string
		job           queue.Job
		had, entitled float64
	}{
		{"a: normal, 10 min", queue.Job{Since: at("12:00"), Priority: work.Normal, RunTime: 10 * time.Minute}, 0.25, 0.5},
		{"b: normal, 4 h", queue.Job{Since: at("11:00"), Priority: work.Normal, RunTime: 4 * time.Hour}, 0.25, 0.5},
		{"c: high, 4 h", queue.Job{Since: at("12:00"), Priority: work.High, RunTime: 4 * time.Hour}, 0.25, 0.5},
		{"d: normal, 10 min, of a tenant that had twice its share", queue.Job{Since: at("12:00"), Priority: work.Normal, RunTime: 10 * time.Minute}, 1, 0.5},
		{"e: normal, 4 h, must start by 14:00 to meet its deadline", queue.Job{Since: at("11:00"), Priority: work.Normal, RunTime: 4 * time.Hour, LatestStart: at("14:00")}, 0.25, 0.5},
	} {
		turn := queue.SortKey(x.job, weight) - queue.HeadStart(x.had, x.entitled, weight)
		fmt.Println(turn.Std().Format("Mon 15:04"), x.name)
	}
	// Output:
	// Tue 22:00 a: normal, 10 min
	// Wed 06:12 b: normal, 4 h
	// Sun 12:00 c: high, 4 h
	// Thu 17:12 d: normal, 10 min, of a tenant that had twice its share
	// Sun 04:24 e: normal, 4 h, must start by 14:00 to meet its deadline
}
