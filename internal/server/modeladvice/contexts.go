package modeladvice

import (
	"cmp"
	"fmt"
	"strings"
	"sync"
	"time"

	"github.com/gpupool/gpupool/client/apitype"
	"github.com/gpupool/gpupool/internal/core/work"
	"github.com/gpupool/gpupool/internal/core/work/remedy"
	"github.com/gpupool/gpupool/internal/models/layout"
	"github.com/gpupool/gpupool/internal/models/resolve"
	"github.com/gpupool/gpupool/internal/models/schedule"
	"github.com/gpupool/gpupool/internal/models/shorten"
)

// This file suggests shorter contexts to a pool that lacks GPUs. It changes no model.

// AdviseContexts returns advice for those pools of needs that would need fewer GPUs with shorter contexts. It describes
// the requests of all tenants.
func (a *Adviser) AdviseContexts(loaded []*resolve.Model, needs []apitype.ModelNeed) (all []apitype.ModelContextAdvice) {
	for _, need := range needs {
		if need.Needed <= need.Held {
			continue
		}
		if advice := a.adviseContextsOf(loaded, need); len(advice.Models) > 0 {
			all = append(all, advice)
		}
	}
	return all
}

func (a *Adviser) adviseContextsOf(loaded []*resolve.Model, need apitype.ModelNeed) apitype.ModelContextAdvice {
	var models []*shorten.Model // The planner ignores those of other pools.
	for _, rm := range loaded {
		models = append(models, a.shortenable(rm))
	}
	advice := a.contextPlans.advise(schedule.Need(need), models, func(resizes schedule.Resizes) (layout.Layout, []string) {
		return a.Endpoint.NeededWith(need.Pool, resizes)
	})

	out := apitype.ModelContextAdvice{Pool: need.Pool, Needed: need.Needed, NeededIfShorter: advice.GPUs}
	for i, m := range models {
		tokens := advice.Contexts[m.Name]
		if tokens == 0 {
			continue
		}
		seen := a.History.Lengths(m.Name)
		row := apitype.ModelShorterContext{
			Model: m.Name, Context: m.Context, Shorter: tokens,
			Longest: m.Longest, Requests: seen.Requests, PeriodS: max(time.Since(seen.Since).Round(time.Second).Seconds(), 1),
		}
		row.Command, row.Edit = a.howToShorten(loaded[i], tokens)
		out.Models = append(out.Models, row)
	}
	return out
}

// shortenable describes a model to package shorten. A LoRA adapter has no engine, so nothing is suggested for it.
func (a *Adviser) shortenable(rm *resolve.Model) *shorten.Model {
	const enoughRequests = 100
	seen := a.History.Lengths(rm.Name)
	return &shorten.Model{
		Name: rm.Name, Command: rm.Launching.Command, Env: rm.Launching.Env, Sizing: rm.Sizing(), DeviceMiB: rm.Device.SliceMiB,
		Context: cmp.Or(rm.Learned.ContextTokens, rm.ContextTokens(), rm.Scheduling.Memory.ContextTokens),
		Longest: seen.Longest, HasFewRequests: seen.Requests < enoughRequests,
	}
}

// howToShorten returns the command that gives a model a context, or else what its owner must edit.
func (a *Adviser) howToShorten(rm *resolve.Model, tokens int) (command, edit string) {
	m := a.shortenable(rm)
	flags := m.Flags(tokens)
	if _, err := rm.EngineKind.WithFlags(rm.Stored.Command, flags); err != nil {
		return "", fmt.Sprintf("set %s in the script that starts %s, and restart that model", strings.Join(flags, " "), rm.Name)
	}
	if rm.Stored.FromConfig {
		where := remedy.Remedy{Kind: remedy.EditSettings, Name: "models"}.For(remedy.Reader{Role: work.RoleAdmin, Kubernetes: a.Server.Remote})
		words := `"` + strings.Join(flags, `", "`) + `"`
		return "", fmt.Sprintf(`%s needs %s in its key "command" of the configuration file: %s`, rm.Name, words, where)
	}
	return m.SetCommand(tokens), ""
}

// contextPlans keeps each pool's advice for a few seconds. Every open web UI asks for it again and again, and the planner
// runs in the loop that dispatches requests.
type contextPlans struct {
	mu     sync.Mutex
	byPool map[string]contextPlan
}

type contextPlan struct {
	shorten.Advice
	inputs string
	madeAt time.Time
}

// advise is shorten.Advise. A changed model, need or longest request takes effect at once.
func (c *contextPlans) advise(need schedule.Need, models []*shorten.Model, plan shorten.Planner) shorten.Advice {
	const maxAge = 10 * time.Second
	inputs := fmt.Appendln(nil, need.Needed, need.Held)
	for _, m := range models {
		inputs = fmt.Appendln(inputs, m.Name, m.Command, m.Context, m.Longest > 0, m.UsesLittle(), m.Enough())
	}
	c.mu.Lock()
	defer c.mu.Unlock()
	last := c.byPool[need.Pool]
	if last.inputs != string(inputs) || time.Since(last.madeAt) > maxAge {
		last = contextPlan{shorten.Advise(need, models, plan), string(inputs), time.Now()}
		if c.byPool == nil {
			c.byPool = map[string]contextPlan{}
		}
		c.byPool[need.Pool] = last
	}
	return last.Advice
}
