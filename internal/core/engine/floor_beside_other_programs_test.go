package engine

import (
	"fmt"
	"testing"

	"github.com/gpupool/gpupool/internal/core/engine/state"
	"github.com/gpupool/gpupool/internal/core/gpu"
	"github.com/gpupool/gpupool/internal/core/work"
)

func (l floorLab) workerWith(r work.Request) *Task {
	return l.job(r.GPUs, work.Spec{Tenant: work.ModelsTenant, Request: r, Elastic: work.Elastic{Labels: map[string]string{work.WorkerLabel: "1"}}})
}

func TestOnlyModelsRunBesideOtherPrograms(t *testing.T) {
	l := newFloorLab(t, 4, work.Floor{GPUs: 1})
	inv := Inventory{Site: "test", Hosts: []gpu.HostInfo{l.e.env.HostAt(0).Info}}
	for i, mib := range []int64{79 << 10, 512, 256} {
		inv.Verdicts = append(inv.Verdicts, Verdict{GPUID: fmt.Sprint("0.", i), Action: gpu.VerdictCordon, Reason: "ann runs ffmpeg", Remedy: "stop it", ForeignMiB: mib})
	}
	l.step(inv)
	l.step(SetGPUVerdict{GPU: 2, Action: gpu.VerdictCordon, By: "admin"})
	request := work.Request{GPUs: 1, BesideMiB: 4096}
	for _, want := range []string{"[3]", "[1]"} {
		l.says(fmt.Sprint(state.GPUsOf(l.workerWith(request).CurrentLease.HeldParts())), want)
	}
	job := l.job(2, work.Spec{})
	l.expect(work.Queued, job, l.workerWith(request))
	l.says(l.e.StateReason(job).Msg, "ann runs ffmpeg: stop it")

	worker := l.e.env.LeasesOnGPU(1)[0].OwningTask
	l.step(SetGPUVerdict{GPU: 1, Action: gpu.VerdictDrain, By: "admin"})
	l.expect(work.StateRunning, worker) // The endpoint ends it after its streams.
}

func TestWorkerGetsUnlikeGPUsInItsOrder(t *testing.T) {
	l := newFloorLab(t, 2, work.Floor{GPUs: 1})
	host := l.e.env.HostAt(0).Info
	other := l.e.env.Cluster.Geometry(0).Model
	other.Key = "other"
	host.GPUs = append(host.GPUs[:2:2], gpu.GPUInfo{ID: "other", Model: other.Key})
	l.step(Inventory{Site: "test", Models: []gpu.Model{other}, Hosts: []gpu.HostInfo{host}})
	got := l.workerWith(work.Request{GPUs: 2, Indexes: []int{2, 0}}).CurrentLease.Parts[0].Slices
	l.says(fmt.Sprint(got[0].GPU, got[1].GPU), "2 0")
	l.expect(work.Queued, l.workerWith(work.Request{GPUs: 1, Indexes: []int{0}}))
	if wider := l.workerWith(work.Request{GPUs: 3, Indexes: []int{0, 1, 2}}); l.e.JobsInTheWay(wider.ID).Blocked {
		t.Error("its requests would be refused, although only a worker is in its way")
	}
}
