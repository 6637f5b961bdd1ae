package serving

import (
	"testing"

	"github.com/gpupool/gpupool/client/apitype"
	"github.com/gpupool/gpupool/internal/models/endpoint"
	"github.com/gpupool/gpupool/internal/site/unittest"
)

func TestNodeSelector(t *testing.T) {
	o, pods := host(t), &inProcessPods{}
	spec := apitype.ModelSpec{Name: "m", Command: []string{"sleep"}, NodeSelector: map[string]string{"zone": "a", "x.io/spot": ""}}
	unittest.Contains(t, "on one machine", New(o).Put(t.Context(), spec, nil), "needs Kubernetes")
	o.Remote, o.FixedNodes, o.Pods, o.Programs, o.DefaultPool = true, true, pods, pods, "main"
	s := New(o)
	must(t, s.Put(t.Context(), spec, nil))
	unittest.Equal(t, "the worker's", s.pool.spec(endpoint.Submission{Class: s.described("m").Scheduling.Workers}).Request.NodeSelector(), spec.NodeSelector)
	unittest.Contains(t, "unmet", s.Fit("m").Warnings[0], "no GPU node matches its node selector x.io/spot=,zone=a")
	unittest.Equal(t, "GPUs while unmet", len(s.described("m").Scheduling.GPUKinds), 0)

	hosts, _ := s.Loop.Hosts(0, 1)
	pods.selected = []string{hosts[0].Name}
	unittest.Equal(t, "once a node is labelled", s.described("m").Scheduling.Hosts, pods.selected)
	unittest.Equal(t, "GPUs then", len(s.described("m").Scheduling.GPUKinds), 1)

	for key, value := range map[string]string{"": "a", "a!": "b", "a": "b,c=d", "A/b": "c"} {
		spec.NodeSelector = map[string]string{key: value}
		unittest.Contains(t, key, s.Put(t.Context(), spec, nil), "expected a node label")
	}
}

func TestModelMayWaitForALargerNode(t *testing.T) {
	o, pods := host(t), &inProcessPods{}
	o.Remote, o.FixedNodes, o.Pods, o.Programs, o.DefaultPool = true, true, pods, pods, "main"
	spec := apitype.ModelSpec{Name: "m", Command: []string{"sleep"}, GPUs: "120GiB"}
	unittest.Equal(t, "refused without an autoscaler", New(o).Put(t.Context(), spec, nil) != nil, true)
	o.FixedNodes, o.WorkerCommand = false, []string{"worker"}
	s := New(o)
	must(t, s.Put(t.Context(), spec, nil))
	unittest.Contains(t, "warning", s.Fit("m").Warnings[0], "which no node of its pool has")
	must(t, s.pool.Submit(t.Context(), endpoint.Submission{Class: s.described("m").Scheduling.Workers}))
	unittest.Equal(t, "asked of the autoscaler", s.Loop.QueuedWorkers()[1].GPUMemMiB, int64(120<<10))
}
