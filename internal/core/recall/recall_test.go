package recall

import (
	"cmp"
	"fmt"
	"math"
	"slices"
	"strings"
	"testing"

	"pgregory.net/rapid"

	"github.com/gpupool/gpupool/internal/core/gpu"
	"github.com/gpupool/gpupool/internal/core/placement"
	"github.com/gpupool/gpupool/internal/core/work"
)

// fixture is a cluster with its allocations and the cost of preempting each.
type fixture struct {
	c      *placement.Cluster
	asked  map[work.Owner]work.Request
	offers map[work.Owner]Candidate
	prio   map[work.Owner]work.Priority
	fixed  map[work.Owner]bool // not preemptible
}

func (b *fixture) offer(o work.Owner) (Candidate, bool) {
	k, ok := b.offers[o]
	return k, ok && !b.fixed[o]
}

func newBook(c *placement.Cluster) *fixture {
	return &fixture{c, map[work.Owner]work.Request{}, map[work.Owner]Candidate{}, map[work.Owner]work.Priority{}, map[work.Owner]bool{}}
}

// drawFixture fills a cluster at random.
func drawFixture(t *rapid.T) *fixture {
	b := newBook(drawCluster(t))
	for n := range rapid.IntRange(0, 12).Draw(t, "tasks") {
		q := placement.Query{Pool: "p", Tenant: rapid.SampledFrom([]string{"a", "b"}).Draw(t, "tenant"), Request: drawRequest(t)}
		if rapid.IntRange(0, 3).Draw(t, "gang") == 0 {
			q.Request.Members = 2
		}
		parts := b.c.Find(q)
		if parts == nil {
			continue
		}
		o := work.Owner{Task: work.TaskID(n + 1), Epoch: 1}
		b.asked[o] = q.Request
		b.prio[o] = work.Priority(rapid.IntRange(0, 2).Draw(t, "priority"))
		b.fixed[o] = rapid.IntRange(0, 5).Draw(t, "fixed") == 0
		b.offers[o] = Candidate{Tenant: q.Tenant, Cost: rapid.Int64Range(0, 9).Draw(t, "lost"), Parts: parts}
		for i, part := range parts {
			b.c.Take(placement.Holder{Owner: work.Owner{Task: o.Task, Epoch: 1, Member: i}, Tenant: q.Tenant, Priority: b.prio[o]}, part)
		}
	}
	return b
}

// fitsWithout says whether a query fits once some tasks are gone.
func (b *fixture) fitsWithout(q placement.Query, gone []work.Owner) bool {
	t := b.c.Try()
	defer t.Undo()
	for _, o := range gone {
		for i, part := range b.offers[o].Parts {
			t.Free(work.Owner{Task: o.Task, Epoch: 1, Member: i}, part)
		}
	}
	return b.c.Find(q) != nil
}

// cheapest finds the cheapest set of victims by brute force.
func (b *fixture) cheapest(r SearchParams) (lost int64, tasks int, ok bool) {
	var may []work.Owner
	for o := range b.offers {
		if _, can := b.offer(o); can && b.prio[o] >= r.MaxVictimPriority {
			may = append(may, o)
		}
	}
	slices.SortFunc(may, func(x, y work.Owner) int { return cmp.Compare(x.Task, y.Task) })
	lost, tasks = math.MaxInt64, math.MaxInt
	for set := range 1 << len(may) {
		var gone []work.Owner
		sum, victims := int64(0), []Victim{}
		for i, o := range may {
			if set>>i&1 == 1 {
				gone = append(gone, o)
				sum += b.offers[o].Cost
				victims = append(victims, Victim{o, b.offers[o]})
			}
		}
		if sum > lost || sum == lost && len(gone) >= tasks || r.Allows != nil && !r.Allows(victims) {
			continue
		}
		if b.fitsWithout(r.Query, gone) {
			lost = sum
			tasks = len(gone)
			ok = true
		}
	}
	return lost, tasks, ok
}

// budget lets each tenant lose at most milli.
func budget(milli int) func([]Victim) bool {
	return func(victims []Victim) bool {
		lost := map[string]int{}
		for _, v := range victims {
			lost[v.Tenant] += v.milli()
			if lost[v.Tenant] > milli {
				return false
			}
		}
		return true
	}
}

func drawNeed(t *rapid.T, b *fixture) SearchParams {
	r := SearchParams{Query: placement.Query{Pool: "p", Tenant: rapid.SampledFrom([]string{"a", "b"}).Draw(t, "who"), Request: drawRequest(t)},
		MaxVictimPriority: work.Priority(rapid.IntRange(0, 2).Draw(t, "below")), CandidateFor: b.offer}
	if rapid.Bool().Draw(t, "budget") {
		n := rapid.SampledFrom([]int{0, 143, 300, 1000, 1500, 2000, 3000}).Draw(t, "budget of each")
		r.Allows = budget(n)
	}
	return r
}

// TestFind checks that a single member gets a plan whenever one exists, that plans respect candidates and quotas
// and free enough, and that they are optimal in the absence of CPU requests, quotas and gangs.
func TestFind(t *testing.T) {
	rapid.Check(t, func(t *rapid.T) {
		b := drawFixture(t)
		r := drawNeed(t, b)
		before := dump(b.c)
		y, ok := Find(b.c, r)
		if after := dump(b.c); after != before {
			t.Fatalf("Find changed the cluster:\n%s\n%s", before, after)
		}
		lost, tasks, can := b.cheapest(r)
		if r.Request.NeedsNoGPU() {
			can = false // out of scope
		}
		if ok {
			b.checkPlan(t, r, y)
		}
		simple := r.Allows == nil && r.Request.CPUMilli == 0 && r.Request.MemMiB == 0 && !b.gangs()
		if simple && ok != can {
			t.Fatalf("Find(%+v) = %+v %v, by brute force %v\n%s", r.Query, y, ok, can, before)
		}
		if ok && !can {
			t.Fatalf("Find(%+v) = %+v, which brute force does not find\n%s", r.Query, y, before)
		}
		if simple && ok && (y.Cost > lost || y.Cost == lost && len(y.Victims) > tasks) {
			t.Fatalf("Find(%+v) = %+v, but brute force finds %d victims at cost %d\n%s", r.Query, y, tasks, lost, before)
		}
	})
}

func (b *fixture) gangs() bool {
	for _, k := range b.offers { // map order is irrelevant: the result is a boolean
		if len(k.Parts) > 1 {
			return true
		}
	}
	return false
}

// checkPlan validates a plan independently of the search.
func (b *fixture) checkPlan(t *rapid.T, r SearchParams, y Plan) {
	t.Helper()
	sum := int64(0)
	var from []work.Owner
	for _, x := range y.Victims {
		from = append(from, x.Owner)
		k, may := b.offer(x.Owner)
		if !may || b.prio[x.Owner] < r.MaxVictimPriority {
			t.Fatalf("task %d is not an eligible victim", x.Task)
		}
		sum += k.Cost
	}
	if sum != y.Cost {
		t.Fatalf("the victims' costs sum to %d, but Cost = %d", sum, y.Cost)
	}
	if r.Allows != nil && !r.Allows(y.Victims) {
		t.Fatalf("victims %v exceed a budget", y.Victims)
	}
	if !b.fitsWithout(r.Query, from) {
		t.Fatalf("after preempting %v, %+v still does not fit", y.Victims, r.Query)
	}
}

// TestRestartedVictimsFit checks that restarted victims fit beside the preemptor, and that shrunk ones keep their
// smaller slices.
func TestRestartedVictimsFit(t *testing.T) {
	rapid.Check(t, func(t *rapid.T) {
		b := drawFixture(t)
		for o, k := range b.offers { // map order is irrelevant: each is changed by itself
			switch r := b.asked[o]; {
			case b.prio[o] == work.Low:
				k.RestartAs = &r
			case len(k.Parts) == 1 && len(k.Parts[0].Slices) == 1 && k.Parts[0].Slices[0].Mode == gpu.ModeShared:
				keep := k.Parts[0].Slices[0]
				keep.Milli, keep.Share = keep.Milli/2, &work.Share{Milli: keep.Milli / 2, MemMiB: keep.Share.MemMiB / 2}
				k.ShrinkTo = []work.Slice{keep}
			}
			b.offers[o] = k
		}
		n := drawNeed(t, b)
		if rapid.Bool().Draw(t, "more") {
			n.Request.Members = rapid.IntRange(2, 3).Draw(t, "members")
		}
		before := dump(b.c)
		plan, ok := Find(b.c, n)
		if after := dump(b.c); after != before {
			t.Fatalf("Find changed the cluster:\n%s\n%s", before, after)
		}
		if !ok {
			return
		}
		for _, x := range plan.Victims {
			if _, may := b.offer(x.Owner); !may || b.prio[x.Owner] < n.MaxVictimPriority {
				t.Fatalf("task %d is not an eligible victim", x.Task)
			}
			b.take(x.Owner, x.Parts, false)
			if x.ShrinkTo != nil {
				b.take(x.Owner, []work.Part{{Host: x.Parts[0].Host, Slices: x.ShrinkTo}}, true)
			}
		}
		b.take(work.Owner{Task: 999}, plan.Parts, true)
		slices.SortStableFunc(plan.Victims, func(x, y Victim) int { return cmp.Compare(y.milli(), x.milli()) })
		for _, x := range plan.Victims {
			if x.RestartAs == nil {
				continue
			}
			parts := b.c.Find(placement.Query{Pool: n.Pool, Tenant: x.Tenant, Request: *x.RestartAs})
			if parts == nil {
				t.Fatalf("task %d has no placement for %s after %+v\n%s", x.Task, x.RestartAs, plan, before)
			}
			b.take(work.Owner{Task: x.Task, Epoch: 2}, parts, true)
		}
		if err := b.c.Check(); err != nil {
			t.Fatal(err)
		}
	})
}

// take lets an owner hold parts, or frees them.
func (b *fixture) take(o work.Owner, parts []work.Part, on bool) {
	for i, part := range parts {
		o.Member = i
		if on {
			b.c.Take(placement.Holder{Owner: o, Tenant: "a"}, part)
		} else {
			b.c.Free(o, part)
		}
	}
}

// TestMoves checks that of two partitioned GPUs the cheaper one is vacated, by migrating its slices to the other.
func TestMoves(t *testing.T) {
	b := newBook(placement.NewCluster(testModels))
	for h := range 2 {
		b.c.AddHost(gpu.HostInfo{Name: fmt.Sprint("h", h), GPUs: []gpu.GPUInfo{{ID: fmt.Sprint(h), Model: "H100-80GB"}}}, "p")
		b.c.SetUsable(h, true, false)
	}
	hold := func(id, gpu, start int, profile string, price int64) {
		part := work.Part{Host: gpu, Slices: []work.Slice{{GPU: gpu, Mode: "mig", Profile: profile, Start: start, Milli: 100}}}
		o := work.Owner{Task: work.TaskID(id), Epoch: 1}
		b.offers[o] = Candidate{Tenant: "a", Cost: price, Parts: []work.Part{part}, RestartAs: &work.Request{Profile: profile}}
		b.c.Take(placement.Holder{Owner: o, Tenant: "a", Priority: work.Low}, part)
	}
	hold(1, 0, 0, "1g.10gb", 10)
	hold(2, 1, 0, "3g.40gb", 5)
	want := SearchParams{Query: placement.Query{Pool: "p", Tenant: "b", Request: work.Request{GPUs: 1}}, MaxVictimPriority: work.High, CandidateFor: b.offer}
	found := func(what, expected string) {
		t.Helper()
		got := "nobody"
		if plan, ok := Find(b.c, want); ok {
			got = fmt.Sprintf("%d for %d, GPU %d", plan.Victims[0].Task, plan.Cost, plan.Parts[0].Slices[0].GPU)
		}
		if got != expected {
			t.Errorf("%s: got %s, wanted %s", what, got, expected)
		}
	}
	found("a whole GPU", "2 for 5, GPU 1")
	want.Allows = budget(0)
	found("zero preemption budget", "nobody")
	want.Allows = nil
	want.Request = work.Request{Profile: "7g.80gb"}
	found("a whole placement", "2 for 5, GPU 1")
	want.Request = work.Request{GPUs: 2}
	found("no host has two GPUs", "nobody")
	hold(3, 0, 4, "3g.40gb", 1)
	want.Request = work.Request{GPUs: 1}
	found("not all fit on one GPU", "nobody")
}

// TestVictimChoice checks the choice of victims on a small cluster.
func TestVictimChoice(t *testing.T) {
	c := placement.NewCluster(testModels)
	b := newBook(c)
	for h := range 3 {
		info := gpu.HostInfo{Name: fmt.Sprint("h", h), CPUMilli: 64000, MemMiB: 1 << 20}
		for g := range 4 {
			info.GPUs = append(info.GPUs, gpu.GPUInfo{ID: fmt.Sprint(h, ".", g), Model: "H100-80GB"})
		}
		c.AddHost(info, "p")
		c.SetUsable(h, true, false)
	}
	hold := func(id, host, from, n int, lost int64, prio work.Priority) {
		part := work.Part{Host: host}
		for g := from; g < from+n; g++ {
			part.Slices = append(part.Slices, work.Slice{GPU: host*4 + g, Mode: gpu.ModeWhole, Milli: 1000})
		}
		o := work.Owner{Task: work.TaskID(id), Epoch: 1}
		b.offers[o], b.prio[o] = Candidate{Tenant: "a", Cost: lost, Parts: []work.Part{part}}, prio
		c.Take(placement.Holder{Owner: o, Tenant: "a", Priority: prio}, part)
	}
	hold(1, 0, 0, 4, 100, work.Low)  // all of h0
	hold(2, 1, 0, 2, 30, work.Low)   // h1: two tasks of two GPUs
	hold(3, 1, 2, 2, 60, work.Low)   //
	hold(4, 2, 0, 1, 1, work.Low)    // h2: a cheap one,
	hold(5, 2, 1, 3, 1, work.Normal) // and a more urgent one
	for _, x := range []struct {
		gpus  int
		below work.Priority
		want  string
	}{
		{1, work.Low, "[4] 1"},      // the least work lost
		{2, work.Low, "[2] 30"},     // one task of the right size
		{4, work.Low, "[3 2] 90"},   // two tasks lose less than the one of 100
		{4, work.Normal, "[4 5] 2"}, // normal priority may be preempted too
		{4, work.High, "[4 5] 2"},
	} {
		y, ok := Find(c, SearchParams{Query: placement.Query{Pool: "p", Tenant: "b", Request: work.Request{GPUs: x.gpus}}, MaxVictimPriority: x.below, CandidateFor: b.offer})
		var ids []work.TaskID
		for _, o := range y.Victims {
			ids = append(ids, o.Task)
		}
		if got := fmt.Sprint(ids, " ", y.Cost); !ok || got != x.want {
			t.Errorf("%d GPUs from %s and below: got %v %s, wanted %s", x.gpus, x.below, ok, got, x.want)
		}
	}
}

// TestGangOfOneModel has the two cheapest victims on different GPU models, which a gang cannot mix.
func TestGangOfOneModel(t *testing.T) {
	c := placement.NewCluster(testModels)
	b := newBook(c)
	for h, model := range []string{"H100-80GB", "T4"} {
		gpus := []gpu.GPUInfo{{ID: model + "-0", Model: model}, {ID: model + "-1", Model: model}}
		c.AddHost(gpu.HostInfo{Name: model, GPUs: gpus}, "p")
		c.SetUsable(h, true, false)
	}
	for g, lost := range []int64{1, 9, 2, 3} {
		part := work.Part{Host: g / 2, Slices: []work.Slice{{GPU: g, Mode: gpu.ModeWhole, Milli: 1000}}}
		o := work.Owner{Task: work.TaskID(g + 1), Epoch: 1}
		b.offers[o] = Candidate{Tenant: "a", Cost: lost, Parts: []work.Part{part}}
		c.Take(placement.Holder{Owner: o, Tenant: "a", Priority: work.Low}, part)
	}
	before := dump(c)
	for members, want := range map[int]int64{2: 5, 3: 0} {
		q := placement.Query{Pool: "p", Tenant: "b", Request: work.Request{GPUs: 1, Members: members}}
		if y, ok := Find(c, SearchParams{Query: q, MaxVictimPriority: work.Low, CandidateFor: b.offer}); ok != (want > 0) || y.Cost != want {
			t.Errorf("%d members: got %v %+v, want cost %d", members, ok, y, want)
		}
	}
	if after := dump(c); after != before {
		t.Errorf("Find changed the cluster:\n%s\n%s", before, after)
	}
}

// GPUs of one product with different capabilities are separate models with the same key.
func TestGangOnVariantsOfOneModel(t *testing.T) {
	c := placement.NewCluster(testModels)
	b := newBook(c)
	for h, capabilities := range []gpu.Capabilities{{}, {NoMultiGPUReason: "no peer access"}} {
		name := fmt.Sprint("h", h)
		c.AddHost(gpu.HostInfo{Name: name, GPUs: []gpu.GPUInfo{{ID: name, Model: "H100-80GB", Capabilities: capabilities}}}, "p")
		c.SetUsable(h, true, false)
		part := work.Part{Host: h, Slices: []work.Slice{{GPU: h, Mode: gpu.ModeWhole, Milli: 1000}}}
		o := work.Owner{Task: work.TaskID(h + 1), Epoch: 1}
		b.offers[o] = Candidate{Tenant: "a", Cost: 1, Parts: []work.Part{part}}
		c.Take(placement.Holder{Owner: o, Tenant: "a", Priority: work.Low}, part)
	}
	q := placement.Query{Pool: "p", Tenant: "b", Request: work.Request{GPUs: 1, Members: 2}}
	if plan, ok := Find(c, SearchParams{Query: q, MaxVictimPriority: work.Low, CandidateFor: b.offer}); ok {
		t.Errorf("a gang mixes models: %+v", plan)
	}
}

var testModels = func() (out []*gpu.Geometry) {
	for _, m := range gpu.Builtin() {
		if m.Key == "H100-80GB" || m.Key == "T4" {
			out = append(out, gpu.NewGeometry(m))
		}
	}
	return out
}()

// drawCluster is a few small hosts.
func drawCluster(t *rapid.T) *placement.Cluster {
	c := placement.NewCluster(testModels)
	for h := range rapid.IntRange(1, 4).Draw(t, "hosts") {
		info := gpu.HostInfo{Name: fmt.Sprint("h", h), CPUMilli: 1000 * rapid.Int64Range(0, 16).Draw(t, "cpus"), MemMiB: 1 << rapid.IntRange(10, 16).Draw(t, "mem")}
		for range rapid.IntRange(0, 2).Draw(t, "bays") {
			model := rapid.SampledFrom(testModels).Draw(t, "model").Model.Key
			for range rapid.IntRange(1, 3).Draw(t, "gpus") {
				info.GPUs = append(info.GPUs, gpu.GPUInfo{ID: fmt.Sprintf("h%d.%d", h, len(info.GPUs)), Model: model})
			}
		}
		c.SetUsable(c.AddHost(info, rapid.SampledFrom([]string{"p", "p", "q"}).Draw(t, "pool")).Number, true, false)
	}
	return c
}

func drawRequest(t *rapid.T) work.Request {
	r := rapid.SampledFrom([]work.Request{
		{}, {GPUs: 1}, {GPUs: 1}, {GPUs: 2}, {GPUs: 3}, {GPUs: 1, GPUMemMiB: 40 << 10}, {Milli: 100}, {Milli: 600},
		{Milli: 143, GPUMemMiB: 15 << 10}, {Milli: 600, Isolation: work.IsolationAny}, {GPUMemMiB: 8 << 10},
		{Milli: 250, Isolation: work.IsolationShared}, {Milli: 50, GPUMemMiB: 9 << 10, Isolation: work.IsolationShared},
		{Profile: "1g.10gb"}, {Profile: "1g.10gb+me"}, {Profile: "2g.20gb"}, {Profile: "3g.40gb"}, {Profile: "7g.80gb"},
	}).Draw(t, "request")
	if rapid.Bool().Draw(t, "hungry") {
		r.CPUMilli = rapid.Int64Range(0, 6000).Draw(t, "cpu")
		r.MemMiB = rapid.Int64Range(0, 8<<10).Draw(t, "ram")
	}
	return r
}

// dump formats the state that a search must not change.
func dump(c *placement.Cluster) string {
	var b strings.Builder
	for _, h := range c.Hosts {
		fmt.Fprintln(&b, h.Number, h.Pool, h.Up, h.FreeCPUMilli, h.FreeMemMiB)
	}
	for _, g := range c.GPUs {
		fmt.Fprintln(&b, g.Number, g.Health, g.Reserved, g.Mode, g.Mask, g.SharingKey, g.AllocatedMilli, g.SharesMemMiB, g.Allocations)
	}
	return b.String()
}
