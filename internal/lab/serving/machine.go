package serving

import (
	"cmp"
	"slices"
	"sort"
	"time"

	"github.com/gpupool/gpupool/internal/core/work"
	"github.com/gpupool/gpupool/internal/lab/workload"
	"github.com/gpupool/gpupool/internal/models/slo"
)

// begin is when virtual time begins; 0 means "never" to the scheduler.
const begin = work.Time(time.Second)

// answer is a request that is being answered.
type answer struct {
	meter
	*workload.Ask
	client relay
	engine *simEngine // that it was sent to
	id     int
	read   bool // its prompt was read
	done   int  // tokens
	told   int  // of those, the scheduler knows
	over   bool

	extra  time.Duration // before its prompt is read: loading its adapter, or its prefix from host memory
	cached int           // tokens of its prompt that are in the KV cache
}

// machine is a GPU on which one engine is awake. Each step prefills a chunk of the oldest prompt, if
// there is one, and writes a token for each answer.
type machine struct {
	model *Model
	under []*answer
	at    work.Time     // until then it is worked out
	left  time.Duration // of the step that prefills
	lab   *lab
	stale uint64 // counts changes: what was expected before them does not come

	cache  *kvCache // nil for a policy that pays for none
	others int      // engines that work on the same GPU: all take so much longer
}

// lab is what all machines of a run share.
type lab struct {
	ledger
	costs      Costs
	due        agenda
	now        work.Time
	traffic    *Traffic
	objectives Objectives
	answers    []*answer       // of all requests that came
	sent       int             // of Traffic.Requests
	turns      []*workload.Ask // that clients will send after an answer, in order of time
	ended      []*answer       // since the last look
	left       int             // answers that are not over
	warm       int             // requests after the warm-up
	hopeless   bool            // the goal cannot be attained any more
}

func newLab(t *Traffic, c Costs, o Objectives) lab {
	early := sort.Search(len(t.Requests), func(i int) bool { return t.Requests[i].At >= t.From+o.WarmUp })
	return lab{ledger: ledger{kinds: map[string]*slo.Tally{}}, now: begin, traffic: t, costs: c, objectives: o, left: len(t.Requests), warm: len(t.Requests) - early}
}

// play runs a policy that reacts only to arrivals and to its agenda, to the end of the traffic.
func (l *lab) play(machines []*machine, arrive func(*answer), happen func(due)) Score {
	for {
		at := sooner(l.due.next(), l.arrival())
		if !l.goesOn(at) {
			return l.result(machines)
		}
		if l.now = at; at == l.arrival() {
			arrive(l.arrives(at))
		} else {
			happen(l.due.pop())
		}
	}
}

// finish ends a request.
func (l *lab) finish(a *answer, complete bool) {
	a.over, l.left = true, l.left-1
	if a.Next != nil && l.now.Sub(begin)+a.Next.At < l.traffic.Closes {
		next := *a.Next
		next.At += l.now.Sub(begin)
		l.turns = slices.Insert(l.turns, sort.Search(len(l.turns), func(i int) bool { return l.turns[i].At > next.At }), &next)
		l.left++
	}
	if l.judge(a, complete); complete {
		l.ledger.ended(&a.meter)
		return
	}
	l.failed++
	l.ledger.ended(&meter{came: a.came})
}

// arrival is when the next request comes; 0 = none does.
func (l *lab) arrival() (at work.Time) {
	if l.sent < len(l.traffic.Requests) {
		at = begin.Add(l.traffic.Requests[l.sent].At)
	}
	if len(l.turns) > 0 {
		at = sooner(at, begin.Add(l.turns[0].At))
	}
	return at
}

// arrives is the request that comes now.
func (l *lab) arrives(now work.Time) *answer {
	a := &answer{id: len(l.answers), meter: meter{came: now}}
	if len(l.turns) > 0 && begin.Add(l.turns[0].At) <= now {
		a.Ask, l.turns = l.turns[0], l.turns[1:]
	} else {
		a.Ask = &l.traffic.Requests[l.sent]
		l.sent++
	}
	m := &l.traffic.Models[a.Model]
	a.client.TTFT, a.client.ITL = cmp.Or(m.ttft, l.objectives.First), cmp.Or(m.itl, l.objectives.Next)
	l.answers = append(l.answers, a)
	return a
}

// goesOn reports whether a run is not over at a time when something happens.
func (l *lab) goesOn(at work.Time) bool {
	n, o := len(l.traffic.Requests), l.objectives
	mayAttain := o.Goal > 0 && float64(l.ledger.answers)-l.attained <= (1-o.Goal)*float64(n)
	mayBeGood := o.GoodGoal > 0 && float64(l.bad) <= (1-o.GoodGoal)*float64(l.warm)
	l.hopeless = o.Goal+o.GoodGoal > 0 && !mayAttain && !mayBeGood || l.traffic.Until == 0 && at > begin.Add(max(l.traffic.Requests[n-1].At, l.traffic.Closes)+time.Hour)
	if l.hopeless = l.hopeless || o.Cancelled != nil && o.Cancelled() != nil; l.hopeless {
		return false
	}
	return l.left > 0 && at != 0 && (l.traffic.Until == 0 || at <= begin.Add(l.traffic.Until))
}

// result is the score. Answers that are under way at the end count as they are.
func (l *lab) result(machines []*machine) Score {
	if l.left == 0 || l.hopeless {
		s := l.score()
		s.Stopped = l.hopeless
		return s
	}
	end := begin.Add(l.traffic.Until)
	for _, m := range machines {
		m.run(end)
	}
	for _, a := range l.answers {
		if !a.over {
			a.last = end
			l.ledger.ended(&a.meter)
			if l.traffic.Until == 0 { // Its policy has no way left to serve it.
				l.failed++
				l.judge(a, false)
			}
		}
	}
	return l.score()
}

// context is how many tokens an engine looks back at for the next of an answer.
func (l *lab) context(a *answer) int {
	n := a.Prompt + a.done
	if l.traffic.Context > 0 {
		n = min(n, l.traffic.Context)
	}
	return n
}

// switched counts a model that is woken, once clients ask.
func (l *lab) switched(now work.Time) {
	if now >= begin.Add(l.traffic.From) {
		l.switches++
	}
}

func (m *machine) reading() *answer {
	for _, a := range m.under {
		if !a.read {
			return a
		}
	}
	return nil
}

// decode is the time of a step without prefill, on a GPU of its own.
func (m *machine) decode() time.Duration {
	tokens, answers := 0, 0
	for _, a := range m.under {
		if a.read {
			tokens, answers = tokens+m.lab.context(a), answers+1
		}
	}
	return m.model.Step.takes(tokens, answers)
}

func (m *machine) step() time.Duration {
	return time.Duration(float64(m.decode()) * slowdown(m.others))
}

// chunkEnd is how much of a prompt is computed after the next step.
func (m *machine) chunkEnd(a *answer) int {
	return min(a.cached+cmp.Or(m.model.chunk, 8192), m.lab.context(a))
}

// reads is the time of a step that also prefills a chunk of a prompt. It reads the weights only once.
func (m *machine) reads(a *answer) time.Duration {
	x, end := m.model, m.chunkEnd(a)
	prefill := max(x.Read.takes(end-a.cached, 1)-seconds(x.Step.a), 0) + seconds(x.attention*float64(end*end-a.cached*a.cached))
	return time.Duration(float64(m.decode()+prefill+a.extra) * slowdown(m.others))
}

// slowdown is how much longer an engine takes beside so many others that work. Without MPS, processes take
// turns on a GPU (sglang-omni pull request 986). That this costs 10 % more is an assumption.
func slowdown(others int) float64 {
	if others == 0 {
		return 1
	}
	return 1.1 * float64(1+others)
}

// beside says how many engines work on the same GPU from now on.
func (m *machine) beside(now work.Time, others int) {
	m.run(now)
	m.stale++
	m.left = time.Duration(float64(m.left) * slowdown(others) / slowdown(m.others))
	m.others = others
}

// add gives a request to the engine.
func (m *machine) add(now work.Time, a *answer) {
	m.run(now)
	m.stale++
	idle := m.reading() == nil
	m.under = append(m.under, a)
	if idle && !a.read {
		m.at, m.left = now, m.reads(a)
	} else if len(m.under) == 1 {
		m.at = now
	}
}

// wake lets an engine go on with the answers that it has.
func (m *machine) wake(now work.Time, x *Model, under []*answer) {
	m.stale++
	m.model, m.under, m.at, m.left = x, under, now, 0
	if a := m.reading(); a != nil {
		m.left = m.reads(a)
	}
}

// sleep stops it and returns the answers that are not over.
func (m *machine) sleep(now work.Time) []*answer {
	m.run(now)
	m.stale++
	under := m.under
	m.model, m.under = nil, nil
	return under
}

// next is when a prompt is read or an answer is over, if nothing else happens before; 0 = never.
func (m *machine) next() work.Time {
	if len(m.under) == 0 {
		return 0
	}
	if m.reading() != nil {
		return m.at.Add(m.left)
	}
	return m.at.Add(time.Duration(m.shortest()) * m.step())
}

// shortest is how many tokens are left of the answer that ends first.
func (m *machine) shortest() int {
	least := m.under[0].Answer - m.under[0].done
	for _, a := range m.under {
		least = min(least, a.Answer-a.done)
	}
	return least
}

// run works out what it has done until now.
func (m *machine) run(now work.Time) {
	for len(m.under) > 0 && m.at < now {
		if a := m.reading(); a != nil {
			if m.at.Add(m.left) > now {
				m.left -= time.Duration(now - m.at)
				m.at = now
				return
			}
			m.at = m.at.Add(m.left)
			a.cached, a.extra = m.chunkEnd(a), 0
			a.read = a.cached == m.lab.context(a)
			for _, x := range m.under {
				if x.read {
					m.writes(x, m.at, 0, 1)
				}
			}
			if b := m.reading(); b != nil {
				m.left = m.reads(b)
			}
			m.clear()
			continue
		}
		every := m.step()
		n := min(m.shortest(), int(time.Duration(now-m.at)/every))
		if n == 0 {
			return
		}
		for _, a := range m.under {
			m.writes(a, m.at.Add(every), every, n)
		}
		m.at = m.at.Add(time.Duration(n) * every)
		m.clear()
	}
	if len(m.under) == 0 {
		m.at = max(m.at, now)
	}
}

func (m *machine) writes(a *answer, at work.Time, every time.Duration, n int) {
	a.done += n
	a.tokens(m.lab.objectives, at, every, n, &m.lab.ledger)
	a.client.receive(at.Sub(a.came), every, n)
}

// clear takes out the answers that are over.
func (m *machine) clear() {
	m.under = slices.DeleteFunc(m.under, func(a *answer) bool {
		if a.done < a.Answer {
			return false
		}
		m.cache.release(a)
		m.lab.finish(a, true)
		m.lab.ended = append(m.lab.ended, a)
		return true
	})
}
