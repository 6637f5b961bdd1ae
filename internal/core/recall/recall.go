// Package recall finds room for someone who needs it where others hold it, and says who must
// give what: the cheapest way of those that are allowed. Who may be asked at all, and what each
// would give, the caller says as offers: rights are rules, and price only chooses among them.
//
// The search goes by the hosts of the pool, or by those that it is told: it never walks all leases.
package recall

import (
	"cmp"
	"slices"

	"github.com/gpupool/gpupool/internal/core/placement"
	"github.com/gpupool/gpupool/internal/core/work"
)

// Offer is what one lease would give, in the one way that suits it best.
type Offer struct {
	Way    work.MoveKind // how it gives
	Tenant string        // whose it is
	Spare  bool          // the tenant has no right to it, or gives it by its own terms: its budget stays as it is
	Price  int64         // of it: GPU milliseconds for which nobody has any use
	Parts  []work.Part   // all that it holds, in order: the members of a gang give together
	Keep   []work.Slice  // it stays where it is, and its only part has these then; nil = it leaves
	Then   *work.Request // it starts again at once, and must find a place for this
}

func (o Offer) milli() int {
	n := 0
	for _, p := range o.Parts {
		n += p.Milli()
	}
	return n
}

// Need is room that someone wants.
type Need struct {
	placement.Query
	Hosts []int         // where to look; nil = everywhere
	Below work.Priority // the most urgent that may be asked, with all that are less urgent

	Offer  func(work.Owner) (Offer, bool) // what a holder would give, or that it must not be asked
	Budget func(tenant string) int        // how much a tenant may lose, in thousandths of GPUs; nil = any amount
}

// Recall is what is asked of one lease.
type Recall struct {
	work.Owner // its member 0
	Offer
}

// Room is an answer: the parts are free once all have given.
type Room struct {
	Parts []work.Part
	From  []Recall
	Price int64
}

// Bounds of a search for one member: hosts that are weighed against each other once one was
// found where enough could be had, and of those the cheapest that are tried.
const (
	looks = 512
	tries = 16
)

// Find says who must give what so that a need is met: whoever loses the least by it, of equal
// ones the fewest. Members of a gang are seen to one after another. It returns false where it
// cannot be had. The cluster is unchanged afterwards.
func Find(c *placement.Cluster, n Need) (Room, bool) {
	if n.Request.HostOnly() || n.Below < 0 || n.Below >= work.Priorities {
		return Room{}, false
	}
	x := &search{c: c, n: n, t: c.Try(), used: map[string]int{}, offers: map[work.Owner]*offer{}}
	defer x.t.Undo()
	one := n.Query
	one.Request.Members = 0
	for m := range n.Request.Count() {
		self := placement.Holder{Owner: work.Owner{Member: m}, Tenant: n.Tenant}
		if parts := c.Find(one); parts != nil {
			x.t.Take(self, parts[0])
		} else if !x.makeRoom(one, self) {
			return Room{}, false
		}
	}
	room, ok := x.settle()
	if !ok && n.Request.GPUs > 0 && n.Request.Count() > 1 {
		x.t.Undo()
		return ofOneModel(c, n)
	}
	return room, ok
}

// ofOneModel is for a gang whose members were found cheapest on several models, which a gang's Find
// does not mix: each model is searched by itself.
func ofOneModel(c *placement.Cluster, n Need) (best Room, found bool) {
	models := c.Candidates(n.Pool, n.Request)
	if len(models) < 2 {
		return Room{}, false
	}
	for _, m := range models {
		n.Request.Models = []string{c.ModelAt(m).Key}
		if room, ok := Find(c, n); ok && (!found || room.Price < best.Price) {
			best, found = room, true
		}
	}
	return best, found
}

// search is a search for those who give.
type search struct {
	c      *placement.Cluster
	n      Need
	t      *placement.Trial
	out    []work.Owner
	used   map[string]int        // what tenants lose already, in thousandths
	offers map[work.Owner]*offer // of all that were met: thousands, and too large to copy
}

type offer struct {
	Offer
	ok bool
}

// task is the owner that stands for all members.
func task(o work.Owner) work.Owner { return work.Owner{Task: o.Task, Epoch: o.Epoch} }

// meet asks once for each lease what it would give. It returns the owner that stands for all
// members.
func (x *search) meet(w placement.Holder) work.Owner {
	o := task(w.Owner)
	if _, known := x.offers[o]; !known {
		k := &offer{}
		if o.Epoch > 0 && w.Priority >= x.n.Below { // epoch 0: the need's own members, in the trial
			k.Offer, k.ok = x.n.Offer(o)
		}
		x.offers[o] = k
	}
	return o
}

// cheaper orders leases by price. Of equal ones who gives all it has already comes first, then the
// older: not who stands first on a GPU, as that is not the same after a restart.
func (x *search) cheaper(a, b work.Owner) int {
	asked := func(o work.Owner) int { return min(len(x.offers[o].Way), 1) }
	return cmp.Or(cmp.Compare(x.offers[a].Price, x.offers[b].Price), asked(a)-asked(b), cmp.Compare(a.Task, b.Task), cmp.Compare(a.Epoch, b.Epoch))
}

// bill is a set of leases that would make room for a member, and what it costs.
type bill struct {
	from  []work.Owner
	price int64
}

func (b bill) compare(o bill) int {
	return cmp.Or(cmp.Compare(b.price, o.price), cmp.Compare(len(b.from), len(o.from)))
}

// makeRoom places one member where others give enough, and those of them have a place that
// must find one.
func (x *search) makeRoom(q placement.Query, self placement.Holder) bool {
	var all []bill
	seen := 0
	look := func(b placement.Bay) bool {
		seen++
		if found, ok := x.inBay(b, q); ok {
			all = append(all, found)
		}
		return len(all) == 0 || seen < looks
	}
	switch {
	case q.Host > 0:
		x.c.Bays(q.Host-1, q, look)
	case x.n.Hosts == nil:
		x.c.Taken(q, look)
	}
	for _, h := range x.n.Hosts {
		x.c.Bays(h, q, look)
	}
	slices.SortStableFunc(all, bill.compare)
	for _, b := range all[:min(len(all), tries)] {
		mark := x.t.Mark()
		for _, o := range b.from {
			x.give(o)
		}
		if parts := x.c.Find(q); parts != nil {
			x.t.Take(self, parts[0])
			if x.resettle(b.from) {
				for _, o := range b.from {
					if !x.offers[o].Spare {
						x.used[x.offers[o].Tenant] += x.offers[o].milli()
					}
				}
				x.out = append(x.out, b.from...)
				return true
			}
		}
		x.t.UndoTo(mark)
	}
	return false
}

// give takes from a lease what it offers.
func (x *search) give(o work.Owner) {
	k := x.offers[o]
	for i, part := range k.Parts {
		x.t.Free(work.Owner{Task: o.Task, Epoch: o.Epoch, Member: i}, part)
	}
	if k.Keep != nil {
		part := k.Parts[0]
		part.Slices = k.Keep
		x.t.Take(placement.Holder{Owner: o, Tenant: k.Tenant}, part)
	}
}

// resettle finds a place for those who start again at once, the largest first.
func (x *search) resettle(from []work.Owner) bool {
	from = slices.Clone(from)
	slices.SortStableFunc(from, func(a, b work.Owner) int { return cmp.Compare(x.offers[b].milli(), x.offers[a].milli()) })
	for _, o := range from {
		k := x.offers[o]
		if k.Then == nil {
			continue
		}
		parts := x.c.Find(placement.Query{Pool: x.n.Pool, Tenant: k.Tenant, Request: *k.Then})
		if parts == nil {
			return false
		}
		for i, part := range parts { // epoch 0: it is not asked again
			x.t.Take(placement.Holder{Owner: work.Owner{Task: o.Task, Member: i}, Tenant: k.Tenant}, part)
		}
	}
	return true
}

// settle drops those who need not give after all and names the parts that are free once the
// others have.
func (x *search) settle() (Room, bool) {
	slices.SortFunc(x.out, func(a, b work.Owner) int {
		return cmp.Or(cmp.Compare(x.offers[b].Price, x.offers[a].Price), x.cheaper(a, b))
	})
	without := func(skip int) []work.Part {
		x.t.Undo()
		from := slices.Clone(x.out)
		if skip >= 0 {
			from = slices.Delete(from, skip, skip+1)
		}
		for _, o := range from {
			x.give(o)
		}
		parts := x.c.Find(x.n.Query)
		for m, part := range parts {
			x.t.Take(placement.Holder{Owner: work.Owner{Member: m}, Tenant: x.n.Tenant}, part)
		}
		if parts == nil || !x.resettle(from) {
			return nil
		}
		return parts
	}
	parts := without(-1)
	if parts == nil {
		return Room{}, false
	}
	for i := 0; i < len(x.out) && len(x.out) > 1; {
		if less := without(i); less != nil {
			parts = less
			x.out = slices.Delete(x.out, i, i+1)
			continue
		}
		i++
	}
	room := Room{Parts: parts}
	for _, o := range x.out {
		room.From = append(room.From, Recall{o, x.offers[o].Offer})
		room.Price += x.offers[o].Price
	}
	return room, true
}
