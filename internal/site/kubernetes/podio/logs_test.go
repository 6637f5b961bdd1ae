package podio

import (
	"fmt"
	"io"
	"net/http"
	"slices"
	"sync"
	"testing"
	"testing/synctest"

	corev1 "k8s.io/api/core/v1"

	"github.com/gpupool/gpupool/internal/site/kubernetes/kubeapi"
	"github.com/gpupool/gpupool/internal/site/kubernetes/kubetest"
	"github.com/gpupool/gpupool/internal/site/kubernetes/podinfo"
	"github.com/gpupool/gpupool/internal/site/kubernetes/wrapper"
	"github.com/gpupool/gpupool/internal/site/runner"
	"github.com/gpupool/gpupool/internal/site/unittest"
)

func readLog(t *testing.T, rs *Recorders, why string, o runner.LogOptions) string {
	t.Helper()
	l, err := rs.Logs(t.Context(), runner.ID{Task: 1, Epoch: 1}, why, o)
	kubetest.Must(t, err)
	defer l.Close()
	text, err := io.ReadAll(l)
	kubetest.Must(t, err)
	return string(text)
}

func TestLogOfAdoptedPod(t *testing.T) {
	api, id := kubetest.NewStub(t), runner.ID{Task: 1, Epoch: 1}
	api.Reply("GET pods/p/log", "one\ntwo\nthree")
	rs := NewRecorders(api.Client)
	rs.Observe(id, kubetest.MakePod("p").Adopted(0).Pod, false)
	rs.Observe(id, kubetest.MakePod("replaced").Adopted(0).Pod, true)
	for want, o := range map[string]runner.LogOptions{"two\nthree": {Tail: 2}, "ee": {TailBytes: 2}, "wo\nthree": {From: 5}, "": {From: 99}} {
		unittest.Equal(t, fmt.Sprintf("%+v", o), readLog(t, rs, "", o), want)
	}
	unittest.Equal(t, "without a container", readLog(t, rs, "no image", runner.LogOptions{}), "gpupool: no image\n")
	rs.Observe(id, kubetest.MakePod("p").Pod, true)
	_, err := rs.Logs(t.Context(), id, "", runner.LogOptions{})
	unittest.Contains(t, "after its deletion", err, "there is no output")
}

func TestMainContainer(t *testing.T) {
	p := kubetest.MakePod("p")
	p.Pod.Spec.Containers = slices.Insert(p.Pod.Spec.Containers, 0, corev1.Container{Name: "proxy"})
	unittest.Equal(t, "by its GPUs", podinfo.MainContainer(p.Pod).Name, podinfo.ContainerName)
	unittest.Equal(t, "by annotation", podinfo.MainContainer(p.Annotation("kubectl.kubernetes.io/default-container", "proxy").Pod).Name, "proxy")
}

func TestLogOfPodThatEndedUnobserved(t *testing.T) {
	ran := func(p *corev1.Pod) { p.Status.ContainerStatuses[0].ContainerID = "id" }
	for name, c := range map[string]struct {
		pod  kubetest.PodBuilder
		log  any
		want string
	}{
		"unwrapped":       {kubetest.MakePod("p").Exited(0), "a\n", "a\n"},
		"kubelet is down": {kubetest.MakePod("p").Exited(0).With(ran), http.StatusBadGateway, wrapper.NotePrefix + noteNoLog + "\n"},
		"no shell": {
			kubetest.MakePod("p").Annotation(wrapper.Annotation, "0").Waiting("CreateContainerError", "/bin/sh"), nil,
			"gpupool: the image has no /bin/sh, so the task is restarted without it: its output comes in whole lines, on one stream\n",
		},
	} {
		synctest.Test(t, func(t *testing.T) {
			api := kubetest.NewStub(t)
			api.Reply("GET pods/p/log", c.log)
			rs := startRecorders(t, api.Client)
			rs.Observe(runner.ID{Task: 1, Epoch: 1}, c.pod.Pod, false)
			unittest.Equal(t, name, readLog(t, rs, "", runner.LogOptions{}), c.want)
			unittest.Equal(t, name+": the next pod is wrapped", rs.Wraps(""), name != "no shell")
		})
	}
}

// startRecorders returns recorders that are awaited before their directory is removed.
func startRecorders(t *testing.T, api *kubeapi.Client) *Recorders {
	var wg sync.WaitGroup
	rs := NewRecorders(api)
	kubetest.Must(t, rs.EnableRecording(t.Context(), &wg, t.TempDir()))
	t.Cleanup(wg.Wait)
	return rs
}
