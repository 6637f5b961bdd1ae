package modelplan

import (
	"cmp"
	"context"
	"fmt"
	"slices"
	"strings"
	"time"

	"github.com/gpupool/gpupool/client/apitype"
	"github.com/gpupool/gpupool/internal/lab/serving"
	"github.com/gpupool/gpupool/internal/lab/stats"
	"github.com/gpupool/gpupool/internal/lab/workload"
)

// findModel returns the index of the model with a logged name, or -1. It ignores a LiteLLM provider prefix, and the
// leading apostrophe that CSV exports add against formula injection. An empty name matches if there is only one model.
func findModel(specs []apitype.ModelSpec, logged string) int {
	for _, prefix := range []string{"", "'", "hosted_vllm/", "openai/"} {
		name := strings.TrimPrefix(logged, prefix)
		for i, s := range specs {
			if s.Name == name || slices.Contains(s.Aliases, name) || name == "" && len(specs) == 1 {
				return i
			}
		}
	}
	// vLLM's metrics have the source or the served name, which are words of the command.
	return slices.IndexFunc(specs, func(s apitype.ModelSpec) bool {
		return slices.Contains(strings.Fields(s.Source+" "+strings.ReplaceAll(strings.Join(s.Command, " "), "=", " ")), logged)
	})
}

// withoutSelectors makes each selector an alias of its first target. gpupool's own log names the models that answered,
// but another's may name a selector.
func withoutSelectors(all []apitype.ModelSpec) []apitype.ModelSpec {
	specs := slices.DeleteFunc(slices.Clone(all), apitype.ModelSpec.IsSelector)
	for _, s := range all {
		if !s.IsSelector() {
			continue
		}
		if i := findModel(specs, s.Targets[0]); i >= 0 {
			specs[i].Aliases = slices.Concat(specs[i].Aliases, s.Aliases, []string{s.Name})
		}
	}
	return specs
}

// loadModels sizes the models that have requests or are pinned, and updates the model indices in the log's requests to
// match.
func (p *planner) loadModels(ctx context.Context, specs []apitype.ModelSpec, log *workload.RequestLog) error {
	specs = withoutSelectors(specs)
	used, bases, err := p.matchModels(specs, log)
	if err != nil {
		return err
	}

	configured := len(specs)
	specs = slices.DeleteFunc(specs, func(s apitype.ModelSpec) bool { return !used[s.Name] && !bases[s.Name] && !s.Pinned })
	log.NoteCountIfAny(configured-len(specs), "%d configured models have no request in the log, and count in no placement.")
	for i, s := range specs {
		p.Progress("sizing models")
		base := findModel(specs, cmp.Or(s.Base, s.Name))
		if base < 0 {
			return fmt.Errorf("adapter %s needs the base model %q: add that under models", s.Name, s.Base)
		}
		m, cpuMiB, err := serving.ModelFromSpec(ctx, specs[base], p.costs, p.measured[specs[base].Name])
		if err != nil {
			return fmt.Errorf("model %s: %w", s.Name, err)
		}
		m.Name = s.Name
		m.Memory.CanRestOnDisk = m.Memory.CanRestOnDisk && !p.noReloads
		if bases[s.Name] {
			m.EnableLoRA()
		}
		p.traffic.Models = append(p.traffic.Models, m)
		p.traffic.Base = append(p.traffic.Base, base)
		isAdapter := base != i
		p.addModel(m, isAdapter, cpuMiB)
	}

	p.fitRequestsToModels(specs, log)
	return nil
}

// matchModels returns the configured models that the log names, and the base models of its LoRA adapters. It removes the
// requests for models that are served elsewhere.
func (p *planner) matchModels(specs []apitype.ModelSpec, log *workload.RequestLog) (used, bases map[string]bool, _ error) {
	var missing, foreign []string
	used, bases = map[string]bool{}, map[string]bool{}
	for _, name := range log.Names {
		switch i := findModel(specs, name); {
		case i >= 0 && !specs[i].IsRemote():
			used[specs[i].Name] = true
			bases[specs[i].Base] = true
		case i < 0 && p.Config != "" && p.Prometheus == "" && !workload.IsRemote(name): // Servers also remember removed models.
			missing = append(missing, name)
		default:
			foreign = append(foreign, name)
		}
	}
	if len(used) == 0 {
		missing = log.Names
	}
	if missing != nil {
		return nil, nil, fmt.Errorf("the log's column \"model\" has %.256q, which the configuration lacks: "+
			"add each under models:, as a model or an alias, or remove its rows",
			missing[:min(len(missing), 20)])
	}

	if before := len(log.Requests); foreign != nil {
		log.Requests = slices.DeleteFunc(log.Requests, func(r workload.LLMRequest) bool { return slices.Contains(foreign, log.Names[r.Model]) })
		log.Notes = append(log.Notes, fmt.Sprintf("%d rows were left out: their models are remote or not served here, such as %.80q.",
			before-len(log.Requests), foreign[:min(len(foreign), 5)]))
	}
	return used, bases, nil
}

// fitRequestsToModels makes each request's model an index of specs, and shortens the requests that exceed its context.
func (p *planner) fitRequestsToModels(specs []apitype.ModelSpec, log *workload.RequestLog) {
	var indices []int
	for _, name := range log.Names {
		indices = append(indices, findModel(specs, name))
	}
	truncated := 0
	for i := range log.Requests {
		r := &log.Requests[i]
		r.Model = indices[r.Model]
		// A limit of 0 is unknown. One extra token is allowed, because the last output token never enters the context.
		if limit := p.traffic.Models[r.Model].ContextTokens; limit > 1 && r.Prompt+r.Output > limit+1 {
			r.Output = min(r.Output, limit/2)
			r.Prompt = min(r.Prompt, limit-r.Output)
			truncated++
		}
	}
	log.NoteCountIfAny(truncated, "%d requests exceed their model's context and were shortened. A real engine would refuse them.")
}

// shortenPauses moves requests forward so that none follows a pause of over a week, and counts those pauses. Idle time
// costs the simulation CPU time too, and one mistyped date could add years of it.
func shortenPauses(log []workload.LLMRequest) (n int) {
	const longest = 7 * 24 * time.Hour
	var removed time.Duration
	for i := 1; i < len(log); i++ {
		if pause := log[i].At - removed - log[i-1].At; pause > longest {
			removed += pause - longest
			n++
		}
		log[i].At -= removed
	}
	return n
}

// sample shortens a long log to bound the simulation's cost. It divides the log into equal parts and concatenates one
// window of consecutive requests from each, which preserves rates and bursts. Each window starts at a random offset, so
// that the windows do not all fall at the same time of day.
func sample(log []workload.LLMRequest) (all []workload.LLMRequest) {
	const windows, length = 20, 10_000
	part := len(log) / windows
	if part <= length {
		return log
	}
	rng := stats.NewRand(1, 1)
	end := time.Duration(0) // of the previous window
	for i := range windows {
		first := i*part + rng.IntN(part-length)
		window := log[first : first+length]
		shift := window[0].At - end // The window begins where the previous one ended.
		for _, r := range window {
			r.At -= shift
			all = append(all, r)
			end = r.At
		}
	}
	return all
}

// warmUp is the simulated time before the log, whose requests do not count.
const warmUp = time.Hour

// withWarmUp prepends a warm-up, so that the server is in steady state when the log begins. Every model gets a
// one-token request every five minutes, and the log's first half hour is repeated.
func withWarmUp(log []workload.LLMRequest, models int) (all []workload.LLMRequest) {
	const maxRepeated = 20_000
	for at := time.Duration(0); at < warmUp-time.Minute; at += 5 * time.Minute / time.Duration(models) {
		all = append(all, workload.LLMRequest{At: at, Model: len(all) % models, Prompt: 1, Output: 1})
	}

	// Add the log once for each start time, going backwards from the end of the warm-up. The first copy is the whole
	// log, and is the one that is measured. The others fill the warm-up, and are cut to one period. For example, a log
	// of just under 20 minutes is measured from minute 60, and its warm-up copies start at minutes 40, 20 and 0.
	period := min(max(log[len(log)-1].At+time.Second, time.Minute), warmUp/2)
	for start := warmUp; start >= 0 && len(all) < len(log)+maxRepeated; start -= period {
		for _, r := range log {
			if r.At < period || start == warmUp {
				r.At += start
				all = append(all, r)
			}
		}
	}
	workload.SortByTime(all)
	return all
}
