package engine

import (
	"math"

	"github.com/gpupool/gpupool/internal/core/engine/control"
	"github.com/gpupool/gpupool/internal/core/engine/timer"
	"github.com/gpupool/gpupool/internal/core/work"
)

// BindTenant gives a tenant that has no owner to a Unix user or group.
type BindTenant control.BindTenant

func (ev BindTenant) apply(e *Engine) { e.step.Out.Err = e.admin.BindTenant(control.BindTenant(ev)) }

// HoldForDisk names all the tenants whose logs are filling the server's disk. Their queued tasks wait, and others' do not.
type HoldForDisk struct{ Tenants []string }

func (ev HoldForDisk) apply(e *Engine) { e.admin.HoldForDisk(ev.Tenants) }

// ChangeQuota changes some settings of a tenant or a team, for good or for a time.
type ChangeQuota control.ChangeQuota

func (ev ChangeQuota) apply(e *Engine) { e.step.Out.Err = e.admin.ChangeQuota(control.ChangeQuota(ev)) }

// RemoveTeam removes a team, such as team/vision. Its members stay, without a team.
type RemoveTeam struct{ Name string }

func (ev RemoveTeam) apply(e *Engine) { e.step.Out.Err = e.admin.RemoveTeam(ev.Name) }

// Teams lists the teams by name, as they were set; see work.Tenant.InForce.
func (e *Engine) Teams() []work.Tenant { return e.quota.Teams() }

// TeamOf is the team that a tenant is in now, such as vision, or "".
func (e *Engine) TeamOf(tenant string) string { return work.TeamName(e.quota.TeamOf(tenant)) }

// WhyOutsideTeam says why a tenant is not in the team that the configuration has for it, or returns "".
func (e *Engine) WhyOutsideTeam(tenant string) string { return e.admin.WhyOutsideTeam(tenant) }

// WhyCannotBeListed says why the configuration cannot list a tenant as a team's member, or returns "". It knows of the
// guarantees that were set through the API, and the file does not.
func (e *Engine) WhyCannotBeListed(tenant, team string) string {
	if t := e.quota.Tenant(tenant); t != nil && t.Source == "" && e.quota.HasOwnGuarantee(*t) {
		return work.DescribeMembersGuarantee(*t, team) + ", run gpupool quota set " + tenant + " --guarantee 0, and reload"
	}
	return ""
}

func (e *Engine) setOverrideTimers(t work.Tenant) {
	for _, o := range t.Overrides {
		if !o.Missed {
			e.env.Timers.Add(o.Until, timer.OverrideEnd, work.Owner{})
		}
	}
}

// reviewOverrides ends the overrides that are due. No task is stopped, but those that can now be preempted are told.
func (e *Engine) reviewOverrides() {
	before := e.allRisks()
	e.admin.ReviewOverrides()
	e.noteNewRisks(before)
}

// MilliLeftUnderLimit is how much more a tenant or a team may hold by its own limit on GPUs, or math.MaxInt.
func (e *Engine) MilliLeftUnderLimit(name string) int {
	if e.quota.Entry(name) == nil || e.quota.LimitMilli(name) == 0 {
		return math.MaxInt
	}
	return e.quota.LimitMilli(name) - e.quota.Usage(name).Milli
}
