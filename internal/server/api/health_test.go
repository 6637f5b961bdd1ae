package api_test

import (
	"context"
	"strings"
	"testing"
	"time"

	"github.com/gpupool/gpupool/client"
	"github.com/gpupool/gpupool/client/apitype"
	"github.com/gpupool/gpupool/internal/core/gpu"
	"github.com/gpupool/gpupool/internal/core/work"
	"github.com/gpupool/gpupool/internal/site/driver"
)

func TestDrainGPU(t *testing.T) {
	w := start(t, options{shape: "2xH100-80GB"})
	ctx := t.Context()
	x := w.running(w.alice, apitype.TaskSpec{Name: "x", GPUs: "1"})
	at := x.Members[0].Slices[0]
	g, err := w.admin.JudgeGPU(ctx, at.GPUID, "drain", "new cable") // by its UUID
	ok(t, err)
	if g.GPU != at.GPU || !strings.HasPrefix(g.Health, "drain") || g.Why != "new cable" || g.HealthBy != "an admin" || g.HealthSince == nil || g.Operator == nil || g.Operator.Do != "drain" || g.Driver != nil {
		t.Errorf("a GPU being drained is %+v", g)
	}
	w.poll("the task runs on the other GPU", func() bool {
		x, err = w.alice.Task(ctx, x.ID)
		ok(t, err)
		return x.State == "running" && x.Epoch == 2
	})
	if now := x.Members[0].Slices[0].GPU; now == at.GPU || x.Drained != 1 {
		t.Errorf("it runs on GPU %d after %d drained attempts", now, x.Drained)
	}
	w.poll("the GPU is drained", func() bool {
		g, err = w.bob.GPU(ctx, at.GPUID)
		ok(t, err)
		return g.Health == "drained"
	})
	ps, err := w.admin.Pools(ctx)
	ok(t, err)
	if p := ps[0]; p.Unusable != 1 || p.Cordoned != 1 || p.FreeGPUs != 0 {
		t.Errorf("the pool counts %+v", p)
	}
	g, err = w.admin.JudgeGPU(ctx, at.GPUID, "uncordon", "")
	ok(t, err)
	if g.Health != "ok" || g.Why != "" || g.HealthSince != nil || g.Operator != nil {
		t.Errorf("the uncordoned GPU is %+v", g)
	}
	_, err = w.admin.JudgeGPU(ctx, "99", "cordon", "")
	refused(t, err, work.CodeNotFound)
	if a := w.call(w.adminToken, "POST", "/v1/gpus/0/cordon", `{"reason":"`+strings.Repeat("x", 600)+`"}`); a.status != 400 && a.status != 422 {
		t.Errorf("a reason that is too long: %d %s", a.status, a.body)
	}
}

// A driver's verdict on a GPU is visible, cannot be lifted by an operator, and ends when the driver withdraws it.
func TestDriverVerdict(t *testing.T) {
	w := start(t, options{shape: "1xH100-80GB"})
	ctx := t.Context()
	id := w.gpus(ctx)[0].ID
	w.drv.SetVerdict(driver.Verdict{GPUID: id, Action: gpu.VerdictDrain, Reason: "XID 48", Remedy: "nvidia-smi --gpu-reset -i 0"})
	w.health(ctx, "drained")
	g := w.gpus(ctx)[0]
	if g.HealthBy != "driver fake" || g.Mend != "nvidia-smi --gpu-reset -i 0" || g.Driver == nil || g.Driver.Do != "drain" {
		t.Errorf("it is shown as %+v", g)
	}
	_, err := w.admin.JudgeGPU(ctx, "0", "uncordon", "")
	if says := refused(t, err, work.CodeConflict); !strings.Contains(says, "nvidia-smi --gpu-reset -i 0") {
		t.Errorf("got %s, want the GPU reset command in the error", says)
	}
	w.drv.SetVerdict(driver.Verdict{GPUID: id})
	w.health(ctx, "ok")
}

func TestOverruledPrecautionWarnsAndIsAudited(t *testing.T) {
	w := start(t, options{shape: "1xH100-80GB"})
	ctx := t.Context()
	w.drv.SetVerdict(driver.Verdict{GPUID: w.gpus(ctx)[0].ID, Action: gpu.VerdictCordon, Reason: "XID 79", HostFaults: "a", Precaution: true})
	w.health(ctx, "cordoned")
	g, err := w.admin.JudgeGPU(ctx, "0", "uncordon", "")
	if ok(t, err); g.Health != "ok" || !strings.Contains(g.Warning, "XID 79") {
		t.Errorf("it is shown as %+v", g)
	}
	w.poll("the audit log has the warning", func() bool { return strings.Contains(toJSON(t, w.audited(client.AuditQuery{})), "XID 79") })
}

// A lease on a drained GPU is marked as recalled, and cannot be renewed.
func TestRecalledLease(t *testing.T) {
	w := start(t, options{shape: "1xH100-80GB"})
	ctx := t.Context()
	l := w.held(w.alice, apitype.LeaseSpec{GPUs: "1/7", LeaseTTL: "1h"})
	if l.Enforcement != "hard" || l.Recalled {
		t.Errorf("a lease of a MIG instance is %+v", l)
	}
	_, err := w.admin.JudgeGPU(ctx, "0", "drain", "firmware")
	ok(t, err)
	l, err = w.alice.Lease(ctx, l.ID)
	ok(t, err)
	if !l.Recalled || l.State != "running" || l.Reason.Code != "drained" || !strings.Contains(l.Reason.Message, "firmware") {
		t.Errorf("got %+v, want a running lease marked as recalled by the drain", l)
	}
	_, err = w.alice.RenewLease(ctx, l.ID, l.Epoch)
	refused(t, err, work.CodeConflict)
	ok(t, w.alice.ReleaseLease(ctx, l.ID, l.Epoch))
	w.health(ctx, "drained")
}

// A preemptible lease is recalled for a task that is entitled to its GPU. The client learns this from a batch
// renewal, and releases it in time.
func TestLeaseRecall(t *testing.T) {
	w := start(t, options{shape: "2xH100-80GB"})
	ctx := t.Context()
	_, err := w.admin.PutTenant(ctx, "bob", apitype.TenantSpec{Guarantee: 1})
	ok(t, err)
	kept := w.held(w.alice, apitype.LeaseSpec{GPUs: "1", LeaseTTL: "1h"})
	l := w.held(w.alice, apitype.LeaseSpec{GPUs: "1", LeaseTTL: "1h", GivesBack: true, Grace: "5m"})
	held := []apitype.Held{{ID: kept.ID, Epoch: kept.Epoch}, {ID: l.ID, Epoch: l.Epoch}, {ID: 99, Epoch: 1}}
	before, err := w.alice.RenewLeases(ctx, held)
	ok(t, err)
	if x := before[1]; !l.GivesBack || kept.GivesBack || x.Recalled || x.Reason != nil || time.Until(*x.Expires) < 50*time.Minute {
		t.Errorf("%+v is renewed: %+v", l, x)
	}
	x := w.submit(w.bob, apitype.TaskSpec{GPUs: "1"})
	after, err := w.alice.RenewLeases(ctx, held)
	ok(t, err)
	if x := after[0]; x.Recalled || x.Reason != nil || x.Expires.Before(*before[0].Expires) {
		t.Errorf("the non-preemptible lease is %+v", x)
	}
	if x := after[1]; !x.Recalled || x.Reason == nil || !strings.Contains(x.Reason.Message, "release it before") || time.Until(*x.Expires) > 5*time.Minute {
		t.Errorf("the preempted lease is %+v", x)
	}
	if x := after[2]; x.Expires != nil || x.Reason == nil || x.Reason.Code != string(work.CodeNotFound) {
		t.Errorf("unknown lease: got %+v", x)
	}
	l, err = w.alice.Lease(ctx, l.ID)
	ok(t, err)
	if !l.Recalled || !l.Expires.Equal(*after[1].Expires) || l.Reason != *after[1].Reason {
		t.Errorf("reading the lease gives %+v, but renewing it gave %+v", l, after[1])
	}
	others, err := w.bob.RenewLeases(ctx, held)
	ok(t, err)
	for i, x := range others {
		if x.Expires != nil || x.Recalled || x.Reason.Code != string(work.CodeNotFound) {
			t.Errorf("bob can see alice's lease %d: %+v", held[i].ID, x)
		}
	}
	busy := 0.5
	own := w.running(w.bob, apitype.TaskSpec{GPUs: "0"})
	others, err = w.bob.RenewLeases(ctx, []apitype.Held{{ID: own.ID, Epoch: own.Epoch, Load: &busy}, {ID: x.ID, Epoch: 1}})
	ok(t, err)
	if others[0] != (apitype.Term{ID: own.ID}) || others[1].Reason == nil {
		t.Errorf("terms of a running and a queued task: %+v", others)
	}
	ok(t, w.alice.ReleaseLease(ctx, l.ID, l.Epoch))
	w.poll("the preemptor runs", func() bool {
		x, err = w.bob.Task(ctx, x.ID)
		ok(t, err)
		return x.State == "running"
	})
	after, err = w.alice.RenewLeases(ctx, held[:2])
	ok(t, err)
	if after[0].Reason != nil || after[1].Expires != nil || after[1].Reason == nil {
		t.Errorf("after the lease is released: %+v", after)
	}
	_, err = w.alice.RenewLeases(ctx, append(held, held[0]))
	refused(t, err, work.CodeInvalid)
	_, err = w.alice.CreateLease(ctx, apitype.LeaseSpec{Grace: "5m"}, "")
	refused(t, err, work.CodeInvalid)
}

// A fault is counted once, and other tenants do not see which task it affected.
func TestFaults(t *testing.T) {
	w := start(t, options{shape: "1xH100-80GB"})
	ctx := t.Context()
	x := w.running(w.alice, apitype.TaskSpec{GPUs: "1"})
	w.drv.Fault(driver.Fault{GPUID: w.gpus(ctx)[0].ID, At: time.Now(), Owner: work.Owner{Task: work.TaskID(x.ID), Epoch: 1}, Code: "XID 31", Description: "GPU memory page fault"})
	w.poll("the fault is counted", func() bool { return w.gpus(ctx)[0].Faults > 0 })
	g, err := w.bob.GPU(ctx, "0")
	ok(t, err)
	mine, err := w.alice.GPU(ctx, "0")
	ok(t, err)
	if g.Faults != 1 || g.LastFault.Task != 0 || mine.LastFault.Task != x.ID || mine.LastFault.Code != "XID 31" || mine.Health != "ok" {
		t.Errorf("bob sees %+v, alice %+v", g.LastFault, mine.LastFault)
	}
	w.finish(x, 0, 1)
	w.poll("the task has ended", func() bool {
		x, err = w.alice.Task(ctx, x.ID)
		ok(t, err)
		return x.Terminal()
	})
	if x.Faults != 1 || !strings.Contains(x.Reason.Message, "exited with code 1; XID 31 (GPU memory page fault) was reported on its slice") {
		t.Errorf("it ended %+v", x.Reason)
	}
	e, err := w.alice.Explain(ctx, x.ID)
	ok(t, err)
	if len(e.Detail) == 0 || !strings.Contains(strings.Join(e.Detail, "\n"), "XID 31") {
		t.Errorf("explain says %v", e.Detail)
	}
}

// A lease reports the isolation that was in force when it was granted.
func TestEnforcement(t *testing.T) {
	w := start(t, options{shape: "3xH100-80GB"})
	ctx := t.Context()
	share := apitype.TaskSpec{GPUs: "0.3", Isolation: "shared"}
	soft := w.running(w.alice, share)
	w.drv.SetSharing(gpu.SharingMPS)
	x := share
	x.Name = "capped"
	var capped apitype.Task
	w.poll("fractional GPUs use MPS", func() bool {
		capped = w.running(w.alice, x)
		if capped.Enforcement == "memory-capped" {
			return true
		}
		_, err := w.alice.Cancel(ctx, capped.ID)
		ok(t, err)
		return false
	})
	whole, cut := w.running(w.alice, apitype.TaskSpec{GPUs: "1"}), w.running(w.alice, apitype.TaskSpec{GPUs: "1/7"})
	soft, err := w.alice.Task(ctx, soft.ID)
	ok(t, err)
	if soft.Enforcement != "soft" || whole.Enforcement != "exclusive" || cut.Enforcement != "hard" || cut.Members[0].Enforcement != "hard" {
		t.Errorf("enforced are %q, %q, %q", soft.Enforcement, whole.Enforcement, cut.Enforcement)
	}
}

func (w *world) gpus(ctx context.Context) []apitype.GPU {
	w.t.Helper()
	var out []apitype.GPU
	for g, err := range w.admin.GPUs(ctx, client.GPUQuery{}) {
		ok(w.t, err)
		out = append(out, g)
	}
	return out
}

// health waits until the only GPU has the given health.
func (w *world) health(ctx context.Context, want string) {
	w.t.Helper()
	w.poll("the GPU is "+want, func() bool { return w.gpus(ctx)[0].Health == want })
}
