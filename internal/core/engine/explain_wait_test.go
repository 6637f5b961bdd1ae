package engine

import (
	"strings"
	"testing"
	"time"

	"github.com/gpupool/gpupool/internal/core/gpu"
	"github.com/gpupool/gpupool/internal/core/work"
)

func (l floorLab) omits(got, unwanted string) {
	l.t.Helper()
	if strings.Contains(got, unwanted) {
		l.t.Errorf("got %q, want no %q in it", got, unwanted)
	}
}

// told is all that a reader learns of why a task waits.
func (l floorLab) told(t *Task, role work.Role) string {
	x, _ := l.e.Explain(t.ID)
	return x.Alternatives.After(x.Options.After(x.Reason, role), role).Msg + "; " + x.Overtaking
}

func TestMaintenanceIsNotBlamedOnTheModels(t *testing.T) {
	l := newFloorLab(t, 2, work.Floor{GPUs: 1, Needed: 1, Busy: true})
	l.worker()
	for g := range 2 {
		l.step(SetGPUVerdict{GPU: g, Action: gpu.VerdictCordon, Reason: "driver update", By: "an admin"})
	}
	told := l.told(l.job(1, work.Spec{}), work.RoleAdmin)
	l.says(told, `is in service; 2 GPU(s) are cordoned or drained (gpupool gpus), GPU 0 for "driver update"`)
	l.omits(told, "models")
}

func TestOnlyClaimsInTheWayAreBlamed(t *testing.T) {
	l := newFloorLab(t, 2, work.Floor{GPUs: 1, Needed: 1})
	l.step(Book{Tenant: "b", Pool: "p", GPUs: 1, From: l.now, Duration: time.Hour, By: "b", Operator: false, Kind: ""})
	told := l.told(l.job(1, work.Spec{AdoptedWorkload: "pod"}), work.RoleTenant)
	l.says(told, "booked by another tenant")
	l.omits(told, "parked")
}

func TestGuaranteeSaysHowLongBorrowersAreProtected(t *testing.T) {
	l := newFloorLab(t, 1, work.Floor{}, work.Tenant{Name: "c", GuaranteeGPUs: 1})
	l.job(1, work.Spec{})
	until := l.now.Add(10 * time.Minute)
	l.pass(l.now.Add(time.Minute))
	job := l.job(1, work.Spec{Tenant: "c"})
	l.says(l.e.StateReason(job).Msg, "protects tasks in its way until "+until.Text())
	l.pass(until.Add(time.Second))
	l.expect(work.StateRunning, job)
}

func TestFirstTaskIsNotToldToGiveItsGPUsAway(t *testing.T) {
	l := newFloorLab(t, 2, work.Floor{})
	l.job(1, work.Spec{})
	first := l.job(2, work.Spec{})
	l.says(l.told(first, work.RoleTenant), "1 whole GPU would fit now")
	l.omits(l.told(first, work.RoleViewer), "would fit now")
	l.job(1, work.Spec{})
	l.omits(l.told(first, work.RoleTenant), "would fit now")
}

func TestOnlyAnAdminIsToldToTurnTheFloorOff(t *testing.T) {
	l := newFloorLab(t, 2, work.Floor{GPUs: 1, Needed: 1, Busy: true})
	job := l.job(2, work.Spec{})
	l.says(l.told(job, work.RoleAdmin), "--guarantee 0")
	l.omits(l.told(job, work.RoleTenant), "--guarantee")
}

func TestGPUThatAPlainJobCannotHaveIsKept(t *testing.T) {
	for _, c := range []struct {
		claim func(floorLab)
		want  GPUState
	}{
		{func(l floorLab) { l.parkedNotebook() }, GPUKept},
		{func(l floorLab) {
			l.step(Book{Tenant: "b", Pool: "p", GPUs: 1, From: l.now.Add(2 * time.Hour), Duration: time.Hour, By: "b", Operator: false, Kind: ""})
		}, GPUKept},
		{func(l floorLab) {
			l.step(Book{Tenant: "b", Pool: "p", GPUs: 1, From: l.now.Add(48 * time.Hour), Duration: time.Hour, By: "b", Operator: false, Kind: ""})
		}, GPUFree},
	} {
		l := newFloorLab(t, 1, work.Floor{})
		c.claim(l)
		state, _ := l.e.GPUStates().Of(0)
		if job := l.job(1, work.Spec{}); state != c.want || job.IsRunning() != (state == GPUFree) {
			t.Errorf("the GPU was %s, and a plain job is %s; want %s", state, job.State, c.want)
		}
	}
}

func TestExpectedStartDoesNotCountOnAParkedTasksGPU(t *testing.T) {
	l := newFloorLab(t, 2, work.Floor{})
	l.step(Book{Tenant: "b", Pool: "p", GPUs: 1, From: l.now.Add(3 * time.Hour), Duration: time.Hour, By: "b", Operator: false, Kind: ""})
	l.step(Park{Task: l.job(1, work.Spec{Elastic: work.Elastic{OnIdle: work.IdlePark}}).ID, By: "a"})
	if x, _ := l.e.Explain(l.job(1, work.Spec{}).ID); x.Start.Likely != l.now.Add(4*time.Hour) {
		t.Errorf("it is expected in %s, want the booking's end in 4h", x.Start.Likely.Sub(l.now))
	}
}
