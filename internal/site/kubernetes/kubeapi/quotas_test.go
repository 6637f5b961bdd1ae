package kubeapi_test

import (
	"maps"
	"slices"
	"testing"

	corev1 "k8s.io/api/core/v1"

	"github.com/gpupool/gpupool/internal/site/kubernetes/kubetest"
	"github.com/gpupool/gpupool/internal/site/unittest"
)

func TestRoom(t *testing.T) {
	const ofClass = `"scopeSelector": {"matchExpressions": [{"scopeName": "PriorityClass", "operator": "In", "values": `
	for _, c := range []struct {
		spec, used string
		fit        int // of 9 pods with 1 GPU and 4 CPUs; -1 if the quota does not count pods
	}{
		{`"hard": {"requests.cpu": "16"}`, `"requests.cpu": "5"`, 2},
		{`"hard": {"cpu": "16", "pods": "3"}`, "", 3},
		{`"hard": {"requests.nvidia.com/gpu": "2"}`, `"requests.nvidia.com/gpu": "2"`, 0},
		{`"hard": {"requests.example.com/other": "1"}`, `"requests.example.com/other": "5"`, 9},
		{`"hard": {"pods": "1"}, ` + ofClass + `["high"]}]}`, "", 1},
		{`"hard": {"pods": "1"}, ` + ofClass + `["low"]}]}`, "", 9},
		{`"hard": {"pods": "1"}, "scopes": ["Terminating"]`, "", 9},
		{`"hard": {"pods": "1"}, "scopes": ["NotTerminating", "NotBestEffort"]`, "", 1},
		{`"hard": {"pods": "1"}, "scopes": ["NotTerminating", "BestEffort"]`, "", 9},
		{`"hard": {"pods": "1"}, "scopeSelector": {"matchExpressions": [{"scopeName": "NotTerminating", "operator": "Exists"}]}`, "", 1},
		{`"hard": {"services": "1", "requests.storage": "1Gi"}`, "", -1},
	} {
		api := kubetest.NewStub(t)
		api.Reply("GET resourcequotas", `{"items": [{"metadata": {"namespace": "team"}, "spec": {`+c.spec+`}, "status": {"used": {`+c.used+`}}}]}`)
		rooms, err := api.ListRooms(t.Context(), "")
		kubetest.Must(t, err)
		p := kubetest.MakePod("p").Requests(1, 4).With(func(p *corev1.Pod) { p.Spec.PriorityClassName = "high" }).Pod
		maps.Copy(p.Spec.Containers[0].Resources.Requests, p.Spec.Containers[0].Resources.Limits) // as the API server defaults them
		fit := -1
		for n := range 10 {
			if _, shortage := rooms["team"].After(slices.Repeat([]*corev1.Pod{p}, n)); shortage == "" && rooms["team"] != nil {
				fit = n
			}
		}
		unittest.Equal(t, c.spec, fit, c.fit)
	}
}
