package engine

import (
	"reflect"
	"slices"

	"github.com/gpupool/gpupool/internal/core/recall"
	"github.com/gpupool/gpupool/internal/core/work"
)

// Preemption must help: a host port or a pod affinity may keep a pod from the GPUs that its victims free. The victim
// search knows only GPUs, CPUs and memory, so its plan is checked, and it is repeated with what the check has found.
// Placement ignores these rules, because kube-scheduler corrects a wrong placement and no work is lost.

// SetPodRules replaces the rules of the queued pods, by work.Spec.AdoptedWorkload. They are not stored.
type SetPodRules struct{ Workloads map[string]work.PodRules }

func (ev SetPodRules) apply(e *Engine) {
	changed := map[string]bool{}
	for name, old := range e.env.podRules { // map order is irrelevant: a set
		if !reflect.DeepEqual(old, ev.Workloads[name]) {
			changed[name] = true
		}
	}
	e.env.podRules = ev.Workloads
	if len(changed) == 0 {
		return
	}
	e.searchAgainFor(func(t *Task) bool { return changed[t.Spec.AdoptedWorkload] })
}

// searchAgainFor repeats some queued tasks' searches for victims at once, after a change that no fact records.
func (e *Engine) searchAgainFor(isAffected func(*Task) bool) {
	for _, t := range e.env.tasks { // map order is irrelevant: the iterations are independent
		if t.IsQueued() && isAffected(t) {
			t.nextPreemptAt = 0
			t.failedSearch = failedSearch{}
			e.pools.requestPass(t.pool)
		}
	}
}

// maxCorrections bounds the repetitions of a search. After that its last plan stands, so that no guarantee is void.
const maxCorrections = 32

// podSearch is a search for victims that respects a work.PodRules.
type podSearch struct {
	*preemptor
	rules     work.PodRules
	hidden    []int                // GPUs that are of no use to the pods
	preferred map[work.TaskID]bool // they have to leave anyway, for their ports
	spared    map[work.TaskID]bool // the pods need them as neighbours
}

// findHelpfulVictims is recall.Find, except that the task's pods can start once the plan's victims are gone.
func (pr *preemptor) findHelpfulVictims(params recall.SearchParams) (plan recall.Plan, ok bool) {
	rules, has := pr.podRules[pr.task.Spec.AdoptedWorkload]
	if !has {
		return recall.Find(pr.cluster, params)
	}
	s := &podSearch{preemptor: pr, rules: rules, preferred: map[work.TaskID]bool{}, spared: map[work.TaskID]bool{}}
	s.hideClosedHosts()
	params.CandidateFor = s.podCandidate
	for range maxCorrections {
		unhide := pr.hideFromPlacement(s.hidden)
		plan, ok = recall.Find(pr.cluster, params)
		unhide()
		if !ok || s.accepts(&plan) {
			break
		}
	}
	return plan, ok
}

// accepts checks a plan. A check that fails changes the next search.
func (s *podSearch) accepts(plan *recall.Plan) bool {
	return s.separatesMembers(plan) && s.freesPorts(plan) && s.keepsNeighbours(plan)
}

func (s *podSearch) podCandidate(o work.Owner) (recall.Candidate, bool) {
	c, ok := s.candidate(o)
	if s.preferred[o.Task] {
		c.Cost = 0
	}
	return c, ok && !s.spared[o.Task]
}

func (s *podSearch) ruleOn(host int) work.HostRule { return s.rules.Hosts[s.hostAt(host).Info.Name] }

func (s *podSearch) hideHost(host int) { s.hidden = append(s.hidden, s.hostAt(host).GPUs...) }

// sharesPort reports whether the pods of another task, which may not be bound yet, take one of the ports.
func (s *podSearch) sharesPort(other *Task) bool {
	isWanted := func(port string) bool { return slices.Contains(s.rules.Ports, port) }
	return other != s.task && slices.ContainsFunc(s.podRules[other.Spec.AdoptedWorkload].Ports, isWanted)
}

func (s *podSearch) portHolders(host int) (all []*Lease) {
	for _, l := range s.leases.onHost[host] {
		if slices.Contains(s.ruleOn(host).MustLeave, l.Task) || l.stillStarting() && s.sharesPort(l.task) {
			all = append(all, l)
		}
	}
	return all
}

// hideClosedHosts hides the hosts that no choice of victims would open.
func (s *podSearch) hideClosedHosts() {
	for host := range s.cluster.Hosts {
		if _, mayLeave := s.withVictims(nil, s.portHolders(host)); !mayLeave || s.ruleOn(host).Closed {
			s.hideHost(host)
		}
	}
	for _, r := range s.task.pool.Reservations {
		if r.preempts() && s.sharesPort(s.tasks[r.Task]) {
			for _, p := range r.Parts {
				s.hideHost(p.Host)
			}
		}
	}
}

// withVictims adds leases to some victims, and reports whether all may be preempted together.
func (s *podSearch) withVictims(victims []recall.Victim, leases []*Lease) ([]recall.Victim, bool) {
	for _, l := range leases {
		if slices.Contains(tasksOf(victims), l.Task) {
			continue
		}
		c, ok := s.podCandidate(l.owner(0))
		victims = append(slices.Clip(victims), recall.Victim{Owner: l.owner(0), Candidate: c})
		if !ok || !s.quotasAllow(victims) {
			return nil, false
		}
	}
	return victims, true
}

// separatesMembers checks that no two pods with a host port share a host. Otherwise it leaves that host room for one.
func (s *podSearch) separatesMembers(plan *recall.Plan) bool {
	if len(s.rules.Ports) == 0 {
		return true
	}
	first := map[int][]int{} // the GPUs of each host's first member
	for _, p := range plan.Parts {
		if first[p.Host] == nil {
			first[p.Host] = gpusOf([]work.Part{p})
			continue
		}
		for _, g := range s.hostAt(p.Host).GPUs {
			if !slices.Contains(first[p.Host], g) {
				s.hidden = append(s.hidden, g)
			}
		}
	}
	return len(first) == len(plan.Parts)
}

// freesPorts checks that the holders of the ports are victims. Their GPUs may suffice, so the next search prefers them,
// and only then are they added to the plan.
func (s *podSearch) freesPorts(plan *recall.Plan) bool {
	frees := true
	for _, p := range plan.Parts {
		for _, l := range s.portHolders(p.Host) {
			if !s.preferred[l.Task] && !slices.Contains(tasksOf(plan.Victims), l.Task) {
				s.preferred[l.Task] = true
				frees = false
			}
		}
	}
	if !frees {
		return false
	}
	for _, p := range plan.Parts {
		victims, ok := s.withVictims(plan.Victims, s.portHolders(p.Host))
		if !ok {
			s.hideHost(p.Host)
			return false
		}
		plan.Victims = victims
	}
	return true
}

// keepsNeighbours checks that each term of the pods' affinity is still satisfied. Otherwise it spares a task that does so.
func (s *podSearch) keepsNeighbours(plan *recall.Plan) bool {
	victims := tasksOf(plan.Victims)
	stays := func(id work.TaskID) bool { return !slices.Contains(victims, id) }
	for _, p := range plan.Parts {
		for _, neighbours := range s.ruleOn(p.Host).OneMustStay {
			if len(neighbours) > 0 && !slices.ContainsFunc(neighbours, stays) {
				s.spared[neighbours[0]] = true
				return false
			}
		}
	}
	return true
}
