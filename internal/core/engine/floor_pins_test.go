package engine

import (
	"strings"
	"testing"

	"github.com/gpupool/gpupool/internal/core/work"
)

func TestJobIsToldOfThePinThatKeepsAWideWorker(t *testing.T) {
	floor := work.Floor{GPUs: 1, Needed: 1, PinnedGPUs: 1, Request: work.Request{GPUs: 1}}
	l := newFloorLab(t, 2, floor)
	labels := work.Elastic{Labels: map[string]string{work.WorkerLabel: "1"}}
	worker := l.job(2, work.Spec{Tenant: work.ModelsTenant, Class: work.Inference, Elastic: labels})
	l.expect(work.StateRunning, worker)
	floor.PinnedWorkers, floor.Unpins = []work.TaskID{worker.ID}, []string{"chat --pinned=false"}
	l.step(SetFloor{Pool: "p", Floor: &floor})

	job := l.job(1, work.Spec{})
	note := l.e.DescribeEffectOnModels(job)
	l.says(note, "(gpupool models set chat --pinned=false)")
	if strings.Contains(note, "3m") || len(l.e.Reclaim("p", []work.TaskID{worker.ID})) > 0 {
		t.Errorf("want no promise, and the pin to keep its worker, got %q", note)
	}

	l.step(SetFloor{Pool: "p", Floor: &work.Floor{GPUs: 1, Needed: 1, Request: floor.Request}})
	l.says(l.e.DescribeEffectOnModels(job), "starts once the models are idle")
	if len(l.e.Reclaim("p", []work.TaskID{worker.ID})) == 0 {
		t.Error("want the job to get the worker's GPU once the remedy was followed")
	}
}
