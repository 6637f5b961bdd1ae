package modelplan

import (
	"fmt"
	"slices"
	"time"

	"github.com/gpupool/gpupool/internal/lab/serving"
	"github.com/gpupool/gpupool/internal/models/cost"
)

// Alternative is a change to the contexts, to the hardware or to an assumption with which gpupool needs another number of GPUs.
type Alternative struct {
	Change  string `json:"change"` // context_length, host_memory, reload_speed, sleep_memory or gpu_speed
	GPUs    int    `json:"gpus"`   // 0 if no number suffices
	HostMiB int64  `json:"host_memory_mib"`
}

// variant is the planned deployment with something changed.
type variant struct {
	serving.Traffic
	serving.ClusterConfig
}

// vary returns a variant in which change, unless it is nil, has edited every model.
func (p *planner) vary(change func(*serving.Model)) *variant {
	v := &variant{p.traffic, p.costs}
	v.Models = slices.Clone(v.Models)
	for i := 0; change != nil && i < len(v.Models); i++ {
		change(&v.Models[i])
	}
	return v
}

func (p *planner) simulate(v *variant, gpus int) serving.Score {
	p.Progress("trying alternatives")
	return serving.Gpupool(&v.Traffic, gpus, v.ClusterConfig, p.earlyStop)
}

// advise finds what else would do instead of a GPU, and which assumptions decide that gpupool needs this many. An
// alternative that changes nothing costs one run.
func (p *planner) advise(needed int) {
	none := p.mostGPUs + 1
	search := func(v *variant, guess, least, most int) int {
		return serving.FewestGPUs(guess, least, most, func(gpus int) bool { return meetsGoal(p.simulate(v, gpus)) })
	}
	fewer := func(v *variant) int { return search(v, needed-1, 1, needed) }
	more := func(v *variant) int {
		if p.needsPins { // The variants swap, which has already failed.
			return needed
		}
		return search(v, needed, needed, none)
	}
	report := func(change string, v *variant, find func(*variant) int, text string) {
		if gpus := find(v); gpus != needed {
			p.Alternatives = append(p.Alternatives, Alternative{change, gpus % none, v.HostMiB})
			p.addSummaryf("%s, gpupool needs %s.", text, gpuCount(gpus%none))
		}
	}
	const decides = "An assumption decides this: if "

	// An eighth more than all sleepers take leaves room for an engine that moves or is resized.
	if ample := p.asleepMiB * 9 / 8; p.costs.HostMiB < ample && !p.costs.GPU.Unified {
		v := p.vary(nil)
		step := max(ample>>17, 1) << 13 // about a sixteenth of it, in multiples of 8 GiB
		steps := int(ample/step) + 1
		v.HostMiB = step * int64(steps)
		if gpus := fewer(v); gpus < needed {
			least := serving.FewestGPUs(steps-2, int(p.costs.HostMiB/step)+1, steps, func(n int) bool {
				v.HostMiB = step * int64(n)
				return meetsGoal(p.simulate(v, gpus))
			})
			v.HostMiB = step * int64(least)
			report("host_memory", v, func(*variant) int { return gpus }, "More RAM would do: with "+cost.GiB(v.HostMiB)+" for the models on each host")
		}
		if v = p.vary(nil); v.ReloadPerGiB == 0 {
			v.ReloadPerGiB = 2 * cost.ReloadPerGiB
			report("reload_speed", v, more, decides+"weights reload at half of 2.4 GB/s (see --reload-speed)")
		}
	}
	if v, fast := p.vary(nil), 179*time.Millisecond; v.ReloadPerGiB == 0 || v.ReloadPerGiB > fast {
		v.ReloadPerGiB = fast
		report("reload_speed", v, fewer, "A faster disk would do: if weights load at 6 GB/s, from it or from the page cache")
	}
	report("sleep_memory", p.vary((*serving.Model).AssumeLightSleep), fewer,
		decides+"a sleeping engine keeps 0.75 GiB of each GPU, and not 1.75 to 2.75")
	report("gpu_speed", p.vary(func(m *serving.Model) { m.ScaleStepTimes(1.25) }), more, decides+"the GPUs take a quarter longer for each token")
}

func gpuCount(n int) string {
	switch n {
	case 0:
		return "more replicas or looser SLOs"
	case 1:
		return "1 GPU"
	}
	return fmt.Sprint(n, " GPUs")
}
