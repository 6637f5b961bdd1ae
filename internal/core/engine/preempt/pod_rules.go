package preempt

import (
	"slices"

	"github.com/gpupool/gpupool/internal/core/engine/filter"
	"github.com/gpupool/gpupool/internal/core/engine/state"
	"github.com/gpupool/gpupool/internal/core/recall"
	"github.com/gpupool/gpupool/internal/core/work"
)

// Preemption must help: a host port or a pod affinity may keep a pod from the GPUs that its victims free. The victim
// search knows only GPUs, CPUs and memory, so its plan is checked, and it is repeated with what the check has found.
// Placement ignores these rules, because kube-scheduler corrects a wrong placement and no work is lost.

// maxCorrections bounds the repetitions of a search. After that its last plan stands, so that no guarantee is void.
const maxCorrections = 32

// podSearch is a search for victims that respects a work.PodRules.
type podSearch struct {
	*Preemptor
	rules     work.PodRules
	hidden    []int                // GPUs that are of no use to the pods
	preferred map[work.TaskID]bool // they have to leave anyway, for their ports
	spared    map[work.TaskID]bool // the pods need them as neighbours
}

// findHelpfulVictims is recall.Find, except that the task's pods can start once the plan's victims are gone.
func (pr *Preemptor) findHelpfulVictims(params recall.SearchParams) (plan recall.Plan, ok bool) {
	rules, has := pr.PodRules[pr.Task.Spec.AdoptedWorkload]
	if !has {
		return recall.Find(pr.Cluster, params)
	}
	s := &podSearch{Preemptor: pr, rules: rules, preferred: map[work.TaskID]bool{}, spared: map[work.TaskID]bool{}}
	s.hideClosedHosts()
	params.CandidateFor = s.podCandidate
	for range maxCorrections {
		unhide := pr.HideFromPlacement(s.hidden)
		plan, ok = recall.Find(pr.Cluster, params)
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

func (s *podSearch) ruleOn(host int) work.HostRule { return s.rules.Hosts[s.HostAt(host).Info.Name] }

func (s *podSearch) hideHost(host int) { s.hidden = append(s.hidden, s.HostAt(host).GPUs...) }

// sharesPort reports whether the pods of another task, which may not be bound yet, take one of the ports.
func (s *podSearch) sharesPort(other *state.Task) bool {
	isWanted := func(port string) bool { return slices.Contains(s.rules.Ports, port) }
	return other != s.Task && slices.ContainsFunc(s.PodRules[other.Spec.AdoptedWorkload].Ports, isWanted)
}

func (s *podSearch) portHolders(host int) (all []*state.Lease) {
	for _, l := range s.leases.OnHost[host] {
		if slices.Contains(s.ruleOn(host).MustLeave, l.Task) || l.StillStarting() && s.sharesPort(l.OwningTask) {
			all = append(all, l)
		}
	}
	return all
}

// hideClosedHosts hides the hosts that no choice of victims would open.
func (s *podSearch) hideClosedHosts() {
	for host := range s.Cluster.Hosts {
		if _, mayLeave := s.withVictims(nil, s.portHolders(host)); !mayLeave || s.ruleOn(host).Closed {
			s.hideHost(host)
		}
	}
	for _, r := range s.Task.Pool.Reservations {
		if r.Preempts() && s.sharesPort(s.Tasks[r.Task]) {
			for _, p := range r.Parts {
				s.hideHost(p.Host)
			}
		}
	}
}

// withVictims adds leases to some victims, and reports whether all may be preempted together.
func (s *podSearch) withVictims(victims []recall.Victim, leases []*state.Lease) ([]recall.Victim, bool) {
	for _, l := range leases {
		if slices.Contains(filter.TasksOf(victims), l.Task) {
			continue
		}
		c, ok := s.podCandidate(l.Owner(0))
		victims = append(slices.Clip(victims), recall.Victim{Owner: l.Owner(0), Candidate: c})
		if !ok || !s.QuotasAllow(victims) {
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
			first[p.Host] = state.GPUsOf([]work.Part{p})
			continue
		}
		for _, g := range s.HostAt(p.Host).GPUs {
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
			if !s.preferred[l.Task] && !slices.Contains(filter.TasksOf(plan.Victims), l.Task) {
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
	victims := filter.TasksOf(plan.Victims)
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
