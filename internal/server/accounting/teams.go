package accounting

import (
	"slices"

	"github.com/gpupool/gpupool/internal/core/work"
)

// Usage counts for the team that its tenant was in at the time, so a change of team leaves past reports as they were.

// teamHistory is the teams of one tenant. Its list is never changed in place, so a snapshot can share it.
type teamHistory struct {
	Current string       `json:"current,omitempty"`
	Former  []formerTeam `json:"former,omitempty"` // oldest first
}

type formerTeam struct {
	Team string `json:"team,omitempty"`
	Left Day    `json:"left"` // the tenant's last day with any usage, with its figures at the time of the change
}

// joinTeam records that a tenant is in a team from now on.
func (a *Account) joinTeam(team string, now work.Time) {
	if team != a.teams.Current {
		a.advance(now)
		a.leaveTeam()
		a.teams.Current = team
	}
}

// leaveTeam assigns all usage so far to the former teams.
func (a *Account) leaveTeam() {
	if len(a.Days) == 0 {
		return
	}
	last, former := a.Days[len(a.Days)-1], a.teams.Former
	if len(former) == 0 || former[len(former)-1].Left != last {
		a.teams.Former = append(slices.Clip(former), formerTeam{a.teams.Current, last})
	}
}

// moveTeamsTo precedes moveDaysTo.
func (a *Account) moveTeamsTo(archive *Account) {
	archive.leaveTeam()
	former := slices.Clone(archive.teams.Former)
	for _, f := range a.teams.Former {
		if i, found := archive.findDay(f.Left.Day); found {
			f.Left.Add(archive.Days[i])
		}
		former = append(former, f)
	}
	archive.teams, a.teams.Former = teamHistory{a.teams.Current, former}, nil
}

func (h *teamHistory) prune(upTo int) {
	for len(h.Former) > 0 && h.Former[0].Left.Day <= upTo {
		h.Former = h.Former[1:]
	}
	if len(h.Former) == 0 {
		h.Former = nil
	}
}

// divide assigns a tenant's days to its teams. The day of a change is split between them.
func (h *teamHistory) divide(days []Day) map[string][]Day {
	out := map[string][]Day{}
	add := func(team string, d Day) {
		if d.StaticBaseline != (Amounts{}) || d.Allocated != (Amounts{}) || d.Counts != (Counts{}) {
			out[team] = append(out[team], d)
		}
	}
	former := h.Former
	for _, d := range days {
		var assigned Day
		for ; len(former) > 0 && former[0].Left.Day <= d.Day; former = former[1:] {
			if left := former[0].Left; left.Day == d.Day {
				part := left.atMost(d).less(assigned)
				add(former[0].Team, part)
				assigned.Add(part)
			}
		}
		team := h.Current
		if len(former) > 0 {
			team = former[0].Team
		}
		add(team, d.less(assigned))
	}
	return out
}

// atMost corrects an earlier state of a day, whose GPU time may since have been refunded, or found to be idle.
func (d Day) atMost(now Day) Day {
	d.StaticBaseline, d.Allocated = d.StaticBaseline.within(now.StaticBaseline), d.Allocated.within(now.Allocated)
	return d
}

// within limits each kind of GPU time. What another kind has lost has become idle, as far as there is that much.
func (a Amounts) within(most Amounts) Amounts {
	var excess int64
	for k := range a {
		excess += max(a[k]-most[k], 0)
		a[k] = min(a[k], most[k])
	}
	a[Idle] = min(a[Idle]+excess, most[Idle])
	return a
}

// less returns what a day has beyond an earlier part of it. It keeps the day's peak.
func (d Day) less(part Day) Day {
	for k := range d.Allocated {
		d.StaticBaseline[k] = max(d.StaticBaseline[k]-part.StaticBaseline[k], 0)
		d.Allocated[k] = max(d.Allocated[k]-part.Allocated[k], 0)
	}
	d.addTimes(-1, part.Counts)
	return d
}
