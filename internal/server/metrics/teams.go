package metrics

import "github.com/prometheus/client_golang/prometheus"

// Teams have metrics of their own, so that a sum over tenants counts no GPU twice. Only admins make teams, so their label
// needs no cap.

type teamDescs struct{ held, limit, guarantee, waiting, used, member *prometheus.Desc }

func (m *Metrics) newTeamDescs() teamDescs {
	return teamDescs{
		held:      m.desc("gauge", "gpupool_team_held_gpus", "GPUs allocated to a team's members; slices count as fractions.", "team"),
		limit:     m.desc("gauge", "gpupool_team_limit_gpus", "A team's quota limit; absent if it has none.", "team"),
		guarantee: m.desc("gauge", "gpupool_team_guaranteed_gpus", "A team's guaranteed quota.", "team"),
		waiting:   m.desc("gauge", "gpupool_team_waiting_tasks", "The queued tasks of a team's members.", "team"),
		used: m.desc("counter", "gpupool_team_gpu_seconds_total",
			"GPU seconds allocated to a team's members since the server started.", "team"),
		member: m.desc("gauge", "gpupool_team_member", "1 for each member of a team, to join with the tenants' metrics.", "team", "tenant"),
	}
}

// collectTeams follows collectTenants, which has brought the GPU time up to date. waiting counts queued tasks by tenant.
func (m *Metrics) collectTeams(s sink, waiting map[string]int) {
	descs, waitingByTeam := m.state.team, map[string]int{}
	for _, t := range m.view.Tenants {
		waitingByTeam[t.Team] += waiting[t.Name]
		if t.Team != "" && m.tenants.value(t.Name) == t.Name {
			s.gauge(descs.member, 1, t.Team, t.Name)
		}
	}
	for _, t := range m.view.Teams {
		s.gauge(descs.held, float64(t.AllocatedMilliGPU)/1000, t.Name)
		s.gauge(descs.guarantee, t.GuaranteeGPUs, t.Name)
		s.gauge(descs.waiting, float64(waitingByTeam[t.Name]), t.Name)
		s.counter(descs.used, m.gpuTime.byTeam[t.Name], t.Name)
		if t.LimitGPUs > 0 {
			s.gauge(descs.limit, t.LimitGPUs, t.Name)
		}
	}
}
