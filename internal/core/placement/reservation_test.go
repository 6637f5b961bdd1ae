package placement

import (
	"cmp"
	"iter"
	"math"
	"slices"
	"testing"

	"pgregory.net/rapid"

	"github.com/gpupool/gpupool/internal/core/gpu"
	"github.com/gpupool/gpupool/internal/core/work"
)

const endless = work.Time(math.MaxInt64)

// allocations records the parts of each task in a test.
type allocations struct {
	c    *Cluster
	held map[work.Owner][]work.Part
}

// task is the owner that stands for all members.
func task(o work.Owner) work.Owner { return work.Owner{Task: o.Task, Epoch: o.Epoch} }

// drawAllocations fills a cluster at random.
func drawAllocations(t *rapid.T) *allocations {
	b := &allocations{drawCluster(t), map[work.Owner][]work.Part{}}
	for n := range rapid.IntRange(0, 12).Draw(t, "tasks") {
		q := Query{Pool: "p", Tenant: rapid.SampledFrom([]string{"a", "b"}).Draw(t, "tenant"), Request: drawRequest(t)}
		if rapid.IntRange(0, 3).Draw(t, "gang") == 0 {
			q.Request.Members = 2
		}
		for i, part := range b.c.Find(q) {
			o := work.Owner{Task: work.TaskID(n + 1), Epoch: 1}
			b.held[o] = append(b.held[o], part)
			o.Member = i
			b.c.Take(Holder{Owner: o, Tenant: q.Tenant}, part)
		}
	}
	return b
}

// drawEnds draws the expected end of each task. Some have none.
func drawEnds(t *rapid.T, b *allocations) map[work.Owner]work.Time {
	ends := map[work.Owner]work.Time{}
	for _, o := range b.owners() {
		ends[o] = work.Time(rapid.IntRange(0, 9).Draw(t, "end"))
		if rapid.IntRange(0, 9).Draw(t, "endless") == 0 {
			ends[o] = endless
		}
	}
	return ends
}

func (b *allocations) owners() (out []work.Owner) {
	for o := range b.held { // map order is irrelevant: sorted below
		out = append(out, o)
	}
	slices.SortFunc(out, func(x, y work.Owner) int { return cmp.Compare(x.Task, y.Task) })
	return out
}

// bare reports whether someone holds CPU or memory without a GPU.
func (b *allocations) bare() bool {
	for _, parts := range b.held { // map order is irrelevant: the result is a boolean
		if len(parts[0].Slices) == 0 {
			return true
		}
	}
	return false
}

// holders implements Holders.
type holders struct {
	b    *allocations
	ends map[work.Owner]work.Time
}

func (h holders) ExpectedEnd(o work.Owner) work.Time { return h.ends[task(o)] }

func (h holders) PartsOn(host int) iter.Seq2[work.Owner, *work.Part] {
	return func(yield func(work.Owner, *work.Part) bool) {
		for _, o := range h.b.owners() {
			for i := range h.b.held[o] {
				if p := &h.b.held[o][i]; p.Host == host && !yield(o, p) {
					return
				}
			}
		}
	}
}

// soonest ends the tasks one by one, and returns the first time at which Find succeeds.
func (b *allocations) soonest(q Query, now work.Time, ends map[work.Owner]work.Time) (work.Time, bool) {
	t := b.c.Try()
	defer t.Undo()
	left := b.owners()
	slices.SortStableFunc(left, func(x, y work.Owner) int { return cmp.Compare(ends[x], ends[y]) })
	at := now
	for {
		if len(left) == 0 || max(ends[left[0]], now) > at {
			if b.c.Find(q) != nil {
				return at, true
			}
			if len(left) == 0 {
				return 0, false
			}
			at = ends[left[0]]
		}
		for i, part := range b.held[left[0]] {
			t.Free(work.Owner{Task: left[0].Task, Epoch: 1, Member: i}, part)
		}
		left = left[1:]
	}
}

// TestEarliestFit compares the predicted time with that of ending the tasks one by one. The reserved GPUs
// must be usable, and must suffice for the request at that time.
func TestEarliestFit(t *testing.T) {
	rapid.Check(t, func(t *rapid.T) {
		b := drawAllocations(t)
		q := Query{Pool: "p", Tenant: rapid.SampledFrom([]string{"a", "b"}).Draw(t, "who"), Request: drawRequest(t)}
		if q.Request.GPUs > 0 && rapid.Bool().Draw(t, "gang") {
			q.Request.Members = rapid.IntRange(2, 4).Draw(t, "members")
		}
		if q.Request.NeedsNoGPU() {
			q.Request.GPUs = 1
		}
		usesHost := q.Request.CPUMilli > 0 || q.Request.MemMiB > 0
		for _, g := range b.c.GPUs {
			if rapid.IntRange(0, 7).Draw(t, "ill") == 0 {
				b.c.SetHealth(g.Number, gpu.HealthSuspect, "")
			}
		}
		if kept, ok := drawReserved(t, b.c); ok && rapid.Bool().Draw(t, "keep") {
			kept.CPUMilli, kept.MemMiB = 0, 0
			b.c.Reserve(kept)
		}
		ends := drawEnds(t, b)
		now := work.Time(rapid.IntRange(0, 3).Draw(t, "now"))
		before := b.c.dump()
		parts, at, ok := b.c.EarliestFit(q, now, holders{b, ends})
		if after := b.c.dump(); after != before {
			t.Fatalf("EarliestFit changed the cluster:\n%s\n%s", before, after)
		}
		want, can := b.soonest(q, now, ends)
		if usesHost { // For CPU and memory, the prediction is only a lower bound.
			if ok != can && can || ok && can && at > want && !b.bare() {
				t.Fatalf("EarliestFit(%+v) = %v at %d, %v; brute force gives %d, %v\n%s%v", q, parts, at, ok, want, can, before, ends)
			}
			return
		}
		if ok != can || at != want {
			t.Fatalf("EarliestFit(%+v) = %v at %d, %v; brute force gives %d, %v\n%s%v", q, parts, at, ok, want, can, before, ends)
		}
		if ok && at < endless {
			b.testKept(t, q, parts, at, ends)
		}
	})
}

// testKept ends the tasks that are due, reserves all other GPUs, and expects the request to fit.
func (b *allocations) testKept(t *rapid.T, q Query, parts []work.Part, at work.Time, ends map[work.Owner]work.Time) {
	t.Helper()
	seen := map[int]bool{}
	for _, p := range parts {
		for _, s := range p.Slices {
			if g := b.c.GPUs[s.GPU]; seen[s.GPU] || g.Host != p.Host || !b.c.Usable(s.GPU) {
				t.Fatalf("GPU %d must not be reserved: %+v", s.GPU, parts)
			}
			seen[s.GPU] = true
		}
	}
	if len(parts) != q.Request.MemberCount() {
		t.Fatalf("%d parts for %d members", len(parts), q.Request.MemberCount())
	}
	for _, o := range b.owners() {
		if ends[o] <= at {
			for i, part := range b.held[o] {
				b.c.Free(work.Owner{Task: o.Task, Epoch: 1, Member: i}, part)
			}
		}
	}
	for _, g := range b.c.GPUs {
		if !seen[g.Number] && !g.Reserved {
			b.c.Reserve(work.Part{Host: g.Host, Slices: []work.Slice{{GPU: g.Number}}})
		}
	}
	if b.c.Find(q) == nil {
		t.Fatalf("%+v should fit at %d on %+v\n%s", q, at, parts, b.c.dump())
	}
	b.c.test(t, "reserving the others")
}
