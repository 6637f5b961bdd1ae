package query

import (
	"testing"
	"time"

	"github.com/gpupool/gpupool/internal/core/engine"
	"github.com/gpupool/gpupool/internal/core/work"
)

func TestLaterPagesKeepThePositionsOfTheFirst(t *testing.T) {
	f := newFixture(t, newHost("a", 1))
	f.submit("1", work.Spec{Array: &work.Array{First: 1, Last: 6}})
	expect := func(when string, cursor uint64, want int) {
		t.Helper()
		if page := f.Tasks(ann, TaskFilter{Brief: true}, cursor, 100); page[len(page)-1].Position != want {
			t.Errorf("%s, the last position is %d, want %d", when, page[len(page)-1].Position, want)
		}
	}
	expect("at first", 0, 5)
	f.apply(engine.Cancel{Task: 2})
	expect("on a later page", 5, 5)
	expect("in a new list", 0, 4)
	f.submit("1", work.Spec{})
	expect("after an arrival", 5, 5)
	f.now = f.now.Add(time.Minute)
	f.apply(engine.Cancel{Task: 3})
	expect("after a pause", 5, 4)
}

// BenchmarkListQueue reports how many times as long 100,000 queued tasks take to list as 10,000.
func BenchmarkListQueue(b *testing.B) {
	queueOf := func(arrays int) *fixture {
		f := newFixture(b, newHost("a", 1))
		f.submit("1", work.Spec{Tenant: "bob"})
		for range arrays {
			f.submit("1", work.Spec{Array: &work.Array{First: 1, Last: 10_000, Limit: 1}})
		}
		return f
	}
	list := func(f *fixture) time.Duration {
		const pageSize = 1000
		began := time.Now()
		for cursor := uint64(0); ; {
			page := f.Tasks(admin, TaskFilter{State: []string{"queued"}}, cursor, pageSize)
			if len(page) <= pageSize {
				return time.Since(began)
			}
			cursor = page[pageSize].ID
		}
	}
	short, long := queueOf(1), queueOf(10)
	var ofShort, ofLong time.Duration
	for b.Loop() {
		ofShort += list(short)
		ofLong += list(long)
	}
	b.ReportMetric(float64(ofLong)/float64(ofShort), "times")
}
