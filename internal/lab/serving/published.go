package serving

import (
	"cmp"
	"slices"
	"time"

	"github.com/gpupool/gpupool/internal/core/work"
)

// Of the published policy (Aegaeon, SOSP '25, and its artifact).
const (
	readersOf8 = 3 // of eight GPUs read prompts, the others write answers
	groupMost  = 8
	turnMost   = 4.0 // seconds
	alphaLeast = 0.5
)

// published is the policy of Aegaeon: some GPUs read prompts, first come first served and grouped by
// model; others write answers, in rounds in which each model has a turn.
type published struct {
	lab
	readers []*reader
	writers []*writer
}

// reader is a GPU that reads prompts.
type reader struct {
	groups []group
	model  *Model
	busy   *answer
}

type group struct {
	model int
	line  []*answer
}

// writer is a GPU that writes answers.
type writer struct {
	machine
	batches []*batch // the first has its turn
	turns   int      // left of this round
	end     work.Time
	last    *Model // that was awake last
	active  bool
}

// batch is the answers of one model.
type batch struct {
	model int
	under []*answer
	quota time.Duration
}

// Published answers traffic by the published policy. Of so many GPUs three in eight read prompts.
func Published(t *Traffic, gpus int, c Costs, o Objectives) Score {
	readers := max(1, (gpus*readersOf8+4)/8)
	return publishedOn(t, readers, max(1, gpus-readers), c, o)
}

func publishedOn(t *Traffic, readers, writers int, c Costs, o Objectives) Score {
	p := &published{lab: newLab(t, c, o)}
	for range readers {
		p.readers = append(p.readers, &reader{})
	}
	var machines []*machine
	for range writers {
		w := &writer{machine: machine{lab: &p.lab}}
		p.writers, machines = append(p.writers, w), append(machines, &w.machine)
	}
	return p.play(machines, p.asked, func(x due) {
		if x.model < 0 {
			p.wrote(x)
		} else {
			p.read(x.gpu)
		}
	})
}

// asked gives a request to a group of its model that is not full, or to the GPU with the fewest.
func (p *published) asked(a *answer) {
	var to *reader
	least := 0
	for _, r := range p.readers {
		n := 0
		for i := range r.groups {
			if g := &r.groups[i]; g.model == a.Model && len(g.line) < groupMost {
				g.line = append(g.line, a)
				return
			}
			n += len(r.groups[i].line)
		}
		if to == nil || n < least {
			to, least = r, n
		}
	}
	to.groups = append(to.groups, group{a.Model, []*answer{a}})
	if to.busy == nil {
		p.reads(to)
	}
}

// reads begins with the next prompt of a GPU.
func (p *published) reads(r *reader) {
	for len(r.groups) > 0 && len(r.groups[0].line) == 0 {
		r.groups = r.groups[1:]
	}
	if len(r.groups) == 0 {
		r.busy = nil
		return
	}
	g := &r.groups[0]
	r.busy, g.line = g.line[0], g.line[1:]
	m := &p.traffic.Models[g.model]
	takes := m.Read.takes(r.busy.Prompt, 1)
	if r.model != m {
		r.model, takes = m, takes+p.costs.switchTo(m)
		p.switched(p.now)
	}
	p.due.add(due{at: p.now.Add(takes), gpu: slices.Index(p.readers, r)})
}

// read passes a request on whose prompt was read.
func (p *published) read(gpu int) {
	r := p.readers[gpu]
	a := r.busy
	a.read, a.done = true, 1
	a.client.receive(p.now.Sub(a.came), 0, 1)
	if a.tokens(p.objectives, p.now, 0, 1, &p.ledger); a.Answer == 1 {
		p.finish(a, true)
	} else {
		p.decodes(a)
	}
	p.reads(r)
}

// decodes gives an answer to the first GPU that has its model, or to the one with the fewest.
func (p *published) decodes(a *answer) {
	for i, w := range p.writers {
		for k, b := range w.batches {
			here := k == 0 && w.active
			if most := p.traffic.Models[a.Model].Most; b.model != a.Model || len(b.under) >= most || here && len(w.under) >= most {
				continue
			}
			if here {
				w.add(p.now, a)
				p.expect(i)
			} else {
				b.under = append(b.under, a)
			}
			return
		}
	}
	w := slices.MinFunc(p.writers, func(a, b *writer) int { return cmp.Compare(len(a.batches), len(b.batches)) })
	w.batches = append(w.batches, &batch{model: a.Model, under: []*answer{a}})
	if len(w.batches) == 1 {
		p.turn(slices.Index(p.writers, w))
	}
}

// turn begins the next turn of a GPU, after a round the next round.
func (p *published) turn(gpu int) {
	w := p.writers[gpu]
	if len(w.batches) == 0 {
		w.turns = 0
		return
	}
	if w.turns == 0 {
		p.round(w)
	}
	w.turns--
	b := w.batches[0]
	m := &p.traffic.Models[b.model]
	at := p.now
	if w.last != m {
		w.last, at = m, at.Add(p.costs.switchTo(m))
		p.switched(p.now)
	}
	w.end, w.active = at.Add(b.quota), false
	w.stale++
	p.due.add(due{at: at, gpu: gpu, model: -1, stale: w.stale})
}

// round sets how long each model's turn is, so that all get as many tokens as their clients read until the
// next round; or as near to it as the longest turn allows.
func (p *published) round(w *writer) {
	slices.SortFunc(w.batches, func(a, b *batch) int { return cmp.Compare(a.model, b.model) })
	var sum, most, switches float64
	shares := make([]float64, len(w.batches))
	for i, b := range w.batches {
		tokens := 0
		for _, a := range b.under {
			tokens += p.context(a)
		}
		m := &p.traffic.Models[b.model]
		shares[i] = m.Step.takes(tokens, 1).Seconds() / p.objectives.Next.Seconds()
		sum, most, switches = sum+shares[i], max(most, shares[i]), switches+p.costs.switchTo(m).Seconds()
	}
	alpha := max(switches*most/turnMost+sum, alphaLeast)
	for i, b := range w.batches {
		b.quota = seconds(switches * shares[i] / (alpha - sum))
	}
	w.turns = len(w.batches)
}

// wrote goes on with a GPU whose model is awake now, whose turn is over or where an answer is.
func (p *published) wrote(x due) {
	w := p.writers[x.gpu]
	if x.stale != w.stale {
		return
	}
	b := w.batches[0]
	if !w.active {
		w.active = true
		w.wake(p.now, &p.traffic.Models[b.model], b.under)
		b.under = nil
		p.expect(x.gpu)
		return
	}
	w.run(p.now)
	p.ended = p.ended[:0]
	if len(w.under) > 0 && p.now < w.end {
		p.expect(x.gpu)
		return
	}
	b.under = w.sleep(p.now)
	w.active = false
	if w.batches = w.batches[1:]; len(b.under) > 0 {
		w.batches = append(w.batches, b)
	}
	p.turn(x.gpu)
}

func (p *published) expect(gpu int) {
	w := p.writers[gpu]
	at := w.end
	if next := w.next(); next != 0 {
		at = min(at, next)
	}
	w.stale++
	p.due.add(due{at: max(at, p.now), gpu: gpu, model: -1, stale: w.stale})
}

// Writer is how one GPU writes answers by the published policy. Who reads the prompts is not counted.
func Writer(t *Traffic, c Costs, o Objectives) Score { return publishedOn(t, len(t.Models), 1, c, o) }
