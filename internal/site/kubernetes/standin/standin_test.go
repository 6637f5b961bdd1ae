package standin

import (
	"fmt"
	"testing"

	corev1 "k8s.io/api/core/v1"

	"github.com/gpupool/gpupool/internal/site/kubernetes/kubetest"
	"github.com/gpupool/gpupool/internal/site/kubernetes/podinfo"
	"github.com/gpupool/gpupool/internal/site/unittest"
)

func TestAlikePodsAreStoredOnce(t *testing.T) {
	var set Set
	set.Add("group", kubetest.MakePod("master").Requests(2, 8).Gated().Pod)
	for i := range 1000 {
		set.Add("group", kubetest.MakePod(fmt.Sprint(i)).Gated().With(func(p *corev1.Pod) { p.Spec.Hostname = p.Name }).Pod)
	}
	text, err := set.Encode()
	kubetest.Must(t, err)
	read, err := Decode(text)
	kubetest.Must(t, err)
	pods := read.Pods("team", "job")
	unittest.Equal(t, "kinds and pods", []int{len(read.Kinds), len(pods)}, []int{2, 1001})
	unittest.Equal(t, "GPUs", podinfo.RequestKey(pods[0])+" "+podinfo.RequestKey(pods[1000]), "2 1")
}

// FuzzDecode: whatever a user writes, the result is a bounded number of gated pods of no task, in the job's namespace.
func FuzzDecode(f *testing.F) {
	for _, text := range []string{
		"", "null", `{"pods": [null]}`, `{"pods": [{"count": 1}]}`,
		`{"pods": [{"count": 9223372036854775807, "spec": {"containers": [{}]}}, {"count": 9223372036854775807, "spec": {"containers": [{}]}}]}`,
		`{"pods": [{"count": 1, "metadata": {"namespace": "other", "annotations": {"gpupool.dev/program": "/1.1.0"}}, "spec": {"nodeName": "n", "containers": [{}]}}]}`,
	} {
		f.Add(text)
	}
	f.Fuzz(func(t *testing.T, text string) {
		set, err := Decode(text)
		if err != nil {
			return
		}
		pods := set.Pods("team", "job")
		if len(pods) == 0 || len(pods) > maxPods {
			t.Fatalf("%d pods", len(pods))
		}
		for _, p := range pods {
			if !Is(p) || !podinfo.IsGated(p) || p.Namespace != "team" || p.Spec.NodeName+p.Annotations[podinfo.AnnotationMemberID] != "" {
				t.Fatalf("a stand-in is %+v", p)
			}
		}
	})
}
