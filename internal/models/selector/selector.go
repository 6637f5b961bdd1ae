// Package selector decides which of several models answers a request to one name, and when a model that was passed
// over is loaded after all. It is as pure as the scheduler, whose outlooks it reads, so the server and the simulator
// both run it. A choice looks at each target at most once, and at only one if that can take the request now.
package selector

import (
	"hash/fnv"
	"maps"
	"slices"
	"time"

	"github.com/gpupool/gpupool/internal/models/schedule"
)

// The reasons for which a target is skipped. They appear in the request log and in metrics.
const (
	Slow    = "slow"         // its expected wait was too long
	Failing = "failing"      // see schedule.Outlook
	Stayed  = "conversation" // the conversation stayed with another target
	Queued  = "queued"       // the request had waited for it for too long

	// The gateway finds these.
	Refused  = "refused"  // the scheduler had no engine for the request
	Lost     = "lost"     // its engine ended before it responded
	Failed   = "failed"   // its engine returned 429 or 5xx
	Rejected = "rejected" // it did not accept the request, which the first target may
)

// switchCost is the least wait that is worth a change of model in a conversation, or the loss of a place in a queue.
const switchCost = 10 * time.Second

// Outlooks returns the outlook of a target.
type Outlooks func(target string) schedule.Outlook

// Request is what a choice depends on, apart from the outlooks.
type Request struct {
	Order    []string      // the targets that may still answer, best first; never empty
	Patience time.Duration // negative if only a failure counts
	Previous string        // the target of its conversation's last turn, or ""
}

// Skip is a target that a request has gone past.
type Skip struct{ Target, Reason string }

// Choose returns the target for a request, and the better ones that it passes over.
//
// That is the first target whose wait is within the patience of the shortest. Failing targets count only if all fail. A
// conversation keeps its target, unless that is slower than the quickest by more than switchCost too.
func Choose(r Request, outlookOf Outlooks) (target string, skipped []Skip) {
	previous := slices.Index(r.Order, r.Previous)
	chosen := max(previous, 0)
	outlooks := make([]schedule.Outlook, len(r.Order))
	if outlooks[chosen] = outlookOf(r.Order[chosen]); !outlooks[chosen].Admits {
		for i, name := range r.Order {
			if i != chosen {
				outlooks[i] = outlookOf(name)
			}
		}
		chosen = r.compare(outlooks, previous)
	}
	for i, name := range r.Order[:chosen] {
		reason := Slow
		if chosen == previous {
			reason = Stayed
		} else if outlooks[i].Failing {
			reason = Failing
		}
		skipped = append(skipped, Skip{name, reason})
	}
	return r.Order[chosen], skipped
}

// compare is Choose with indexes. previous is negative for a first turn.
func (r Request) compare(outlooks []schedule.Outlook, previous int) int {
	healthy := slices.DeleteFunc(slices.Clone(outlooks), func(o schedule.Outlook) bool { return o.Failing })
	if len(healthy) == 0 {
		return 0
	}
	shortest := healthy[0].Wait
	for _, o := range healthy {
		shortest = min(shortest, o.Wait)
	}
	isWithin := func(o schedule.Outlook, margin time.Duration) bool {
		return !o.Failing && (r.Patience < 0 || o.Wait-shortest <= margin)
	}
	if previous >= 0 && isWithin(outlooks[previous], max(r.Patience, switchCost)) {
		return previous
	}
	return slices.IndexFunc(outlooks, func(o schedule.Outlook) bool { return isWithin(o, r.Patience) })
}

// Move returns another target for a request that is still queued for its present one, and why, or "". Estimates can be
// wrong, so after a long wait it takes the best target that needs none. A remote takes over once the patience has run
// out, because it keeps no conversation. Move chooses again if the target has begun to fail, or may hang in its start: on one
// GPU, no other target can be awake beside that.
func Move(r Request, present string, queuedFor time.Duration, outlookOf Outlooks) (target, reason string) {
	r.Order = slices.DeleteFunc(slices.Clone(r.Order), func(name string) bool { return name == present })
	if len(r.Order) == 0 {
		return "", ""
	}
	own, margin := outlookOf(present), max(r.Patience, switchCost)
	if own.Failing {
		if target, _ = Choose(r, outlookOf); !outlookOf(target).Failing {
			return target, Failing
		}
	}
	if r.Patience < 0 || queuedFor < r.Patience {
		return "", ""
	}
	takesOver := func(name string) bool {
		o := outlookOf(name)
		return o.Admits && queuedFor >= margin || o.Remote && !o.Failing && o.Wait < own.Wait
	}
	if i := slices.IndexFunc(r.Order, takesOver); i >= 0 {
		return r.Order[i], Queued
	}
	if own.Overdue && queuedFor >= margin {
		target, _ = Choose(r, outlookOf)
		if other := outlookOf(target); !other.Failing && own.Wait-other.Wait > margin {
			return target, Queued
		}
	}
	return "", ""
}

// Bucket spreads the keys of a selector's conversations evenly over 0 to 99. Each selector does so differently, so that
// the same conversations do not meet every canary.
func Bucket(selector string, key uint64) int {
	h := fnv.New64a()
	_, _ = h.Write([]byte(selector)) // A hash cannot fail.
	x := h.Sum64() ^ key
	for range 2 { // A multiplication mixes only upwards, and the shift brings the high bits back.
		x *= 0x9e3779b97f4a7c15
		x ^= x >> 32
	}
	return int(x % 100)
}

// Order returns the targets for the requests of a bucket, best first. The split's model for that bucket, if there is one,
// goes first. No other model of the split is added, so none gets more than its share.
func Order(targets []string, split map[string]int, bucket int) []string {
	if len(split) > 0 {
		for _, name := range slices.Sorted(maps.Keys(split)) {
			if bucket -= split[name]; bucket < 0 {
				others := slices.DeleteFunc(slices.Clone(targets), func(target string) bool { return target == name })
				return slices.Insert(others, 0, name)
			}
		}
	}
	return slices.Clone(targets)
}
