package serving

import (
	"slices"
	"sort"

	"github.com/gpupool/gpupool/internal/core/work"
)

// due is something that will happen on a GPU.
type due struct {
	at     work.Time
	n      uint64 // in which order it was foreseen
	gpu    int
	model  int        // whose engine has changed; negative: one that is awake has read a prompt or ended an answer
	engine *simEngine // on a cluster
	stale  uint64
}

// agenda is what is due, the next first. It has a few entries for each GPU, so a sorted list will do.
type agenda struct {
	list []due
	n    uint64
}

// add returns the number that identifies the entry. Of those due at one time, the first added comes first.
func (a *agenda) add(x due) uint64 {
	a.n++
	x.n = a.n
	a.list = slices.Insert(a.list, sort.Search(len(a.list), func(i int) bool { return a.list[i].at > x.at }), x)
	return x.n
}

func (a *agenda) pop() (x due) {
	x, a.list = a.list[0], a.list[1:]
	return x
}

// next is when the next is due; 0 = nothing is.
func (a *agenda) next() work.Time {
	if len(a.list) == 0 {
		return 0
	}
	return a.list[0].at
}
