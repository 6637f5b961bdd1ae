package serving

import (
	"slices"

	"github.com/gpupool/gpupool/internal/core/work"
)

// plain are GPUs that switch between requests alone: whoever came first gets the next GPU that has
// nothing to do, with all others who wait for the same model; and who comes while a model is awake
// joins it.
type plain struct {
	lab
	gpus []*plainGPU
	line []*answer
}

type plainGPU struct {
	machine
	holds int // model; -1 = none
	ready bool
	idle  work.Time // since when it has no request
}

// Between answers traffic on GPUs that switch when a request is over, as ServerlessLLM does.
func Between(t *Traffic, gpus int, c Costs, o Objectives) Score {
	return runPlain(t, gpus, c, o, false)
}

// Apart answers traffic with a GPU for each model.
func Apart(t *Traffic, o Objectives) Score { return runPlain(t, len(t.Models), Costs{}, o, true) }

func runPlain(t *Traffic, gpus int, c Costs, o Objectives, apart bool) Score {
	p := &plain{lab: newLab(t, c, o)}
	var machines []*machine
	for i := range gpus {
		g := &plainGPU{machine: machine{lab: &p.lab}, holds: -1}
		if apart {
			g.holds, g.ready = i, true
			g.wake(begin, &t.Models[i], nil)
		}
		p.gpus, machines = append(p.gpus, g), append(machines, &g.machine)
	}
	return p.play(machines, p.asked, p.happens)
}

// sooner is the earlier of two times, of which 0 is never.
func sooner(a, b work.Time) work.Time {
	if a == 0 || b != 0 && b < a {
		return b
	}
	return a
}

// holder is the first GPU that has a request's model and room for it, or -1.
func (p *plain) holder(a *answer) int {
	return slices.IndexFunc(p.gpus, func(g *plainGPU) bool { return g.holds == a.Model && len(g.under) < p.traffic.Models[a.Model].Most })
}

func (p *plain) asked(a *answer) {
	i := p.holder(a)
	if i < 0 {
		p.line = append(p.line, a)
		free := -1 // the one that has been idle longest
		for i, g := range p.gpus {
			if (g.holds < 0 || g.ready && len(g.under) == 0) && (free < 0 || g.idle < p.gpus[free].idle) {
				free = i
			}
		}
		if free >= 0 {
			p.take(free)
		}
		return
	}
	if g := p.gpus[i]; g.ready {
		g.add(p.now, a)
		p.expect(i)
	} else {
		p.line = append(p.line, a)
	}
}

// take gives a GPU to the model of who waits longest and has none.
func (p *plain) take(gpu int) {
	i := slices.IndexFunc(p.line, func(a *answer) bool { return p.holder(a) < 0 })
	if i < 0 {
		return
	}
	g, m := p.gpus[gpu], p.line[i].Model
	g.holds, g.ready = m, false
	g.stale++
	p.switched(p.now)
	takes := p.costs.switchTo(&p.traffic.Models[m])
	p.due.add(due{at: p.now.Add(takes), gpu: gpu, model: m, stale: g.stale})
}

func (p *plain) happens(x due) {
	g := p.gpus[x.gpu]
	if x.stale != g.stale {
		return
	}
	if !g.ready {
		g.ready = true
		g.wake(p.now, &p.traffic.Models[g.holds], nil)
		p.line = slices.DeleteFunc(p.line, func(a *answer) bool {
			if a.Model != g.holds || len(g.under) == p.traffic.Models[a.Model].Most {
				return false
			}
			g.add(p.now, a)
			return true
		})
	} else {
		g.run(p.now)
	}
	if len(g.under) == 0 {
		g.idle = p.now
		p.take(x.gpu)
		return
	}
	p.expect(x.gpu)
}

func (p *plain) expect(gpu int) {
	g := p.gpus[gpu]
	g.stale++
	p.due.add(due{at: max(g.next(), p.now), gpu: gpu, model: -1, stale: g.stale})
}
