package serving

import (
	"maps"
	"sync"

	"github.com/gpupool/gpupool/client/apitype"
	"github.com/gpupool/gpupool/internal/models/openai"
)

// choiceCounts counts where the selectors' requests have gone. It is kept in memory; the request log has the past.
type choiceCounts struct {
	mu       sync.Mutex
	byTarget map[choiceKey]map[choiceOutcome]int64
}

type (
	choiceKey     struct{ selector, target string }
	choiceOutcome struct{ tenant, skipReason string } // the reason is "" for a request that ended with the target
)

func (c *choiceCounts) add(u openai.Usage) {
	c.mu.Lock()
	defer c.mu.Unlock()
	count := func(target, skipReason string) {
		key := choiceKey{u.Selector, target}
		if c.byTarget == nil {
			c.byTarget = map[choiceKey]map[choiceOutcome]int64{}
		}
		if c.byTarget[key] == nil {
			c.byTarget[key] = map[choiceOutcome]int64{}
		}
		c.byTarget[key][choiceOutcome{u.Tenant, skipReason}]++
	}
	count(u.Target, "")
	for _, s := range u.Skipped {
		count(s.Model, s.Reason)
	}
}

// of returns the counts of one tenant, or of all if tenant is "".
func (c *choiceCounts) of(selector, target, tenant string) apitype.TargetCount {
	c.mu.Lock()
	defer c.mu.Unlock()
	sum := apitype.TargetCount{Model: target, Skips: map[string]int64{}}
	for outcome, n := range c.byTarget[choiceKey{selector, target}] { // map order is irrelevant: sums
		switch {
		case tenant != "" && tenant != outcome.tenant:
		case outcome.skipReason == "":
			sum.Requests += n
		default:
			sum.Skips[outcome.skipReason] += n
		}
	}
	return sum
}

// forgetModel drops the counts of a removed selector or target, so that a new one of its name starts from zero.
func (c *choiceCounts) forgetModel(name string) {
	c.mu.Lock()
	defer c.mu.Unlock()
	maps.DeleteFunc(c.byTarget, func(key choiceKey, _ map[choiceOutcome]int64) bool { return key.selector == name || key.target == name })
}

func (c *choiceCounts) forgetTenant(name string) {
	c.mu.Lock()
	defer c.mu.Unlock()
	for _, counts := range c.byTarget { // map order is irrelevant: the iterations are independent
		maps.DeleteFunc(counts, func(outcome choiceOutcome, _ int64) bool { return outcome.tenant == name })
	}
}
