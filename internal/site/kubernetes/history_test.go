package kubernetes

import (
	"fmt"
	"strings"
	"testing"

	corev1 "k8s.io/api/core/v1"

	"github.com/gpupool/gpupool/internal/core/work"
	"github.com/gpupool/gpupool/internal/site"
	"github.com/gpupool/gpupool/internal/site/kubernetes/kubeapi"
	"github.com/gpupool/gpupool/internal/site/kubernetes/kubetest"
	"github.com/gpupool/gpupool/internal/site/kubernetes/podinfo"
)

func podOfInstallation(installation string) *corev1.Pod {
	return kubetest.MakePod("train").Annotation(podinfo.AnnotationMemberID, installation+"/7.1.0").RunningOn("node").Pod
}

func TestPodNewerThanJournalPreventsLeading(t *testing.T) {
	for _, record := range []site.Record{site.Unissued, site.Unrecorded} {
		c := newCluster(&kubeapi.Client{}, Options{Installation: "ours"})
		c.pods.Observe(podOfInstallation("ours"), false /* gone */)
		err := c.CheckJournal(t.Context(), func(work.Owner) site.Record { return record })
		if !strings.Contains(fmt.Sprint(err), "/train. This server would end them") {
			t.Errorf("with record %d, got %v", record, err)
		}
	}
}

func TestCheckIdentity(t *testing.T) {
	worker := podOfInstallation("ours")
	worker.Annotations[annotationRelay] = "of another secret"
	c := newCluster(&kubeapi.Client{}, Options{Installation: "ours", Workers: WorkerOptions{Secret: func() []byte { return nil }}})
	for want, pods := range map[string][]corev1.Pod{
		"<nil>":                 {*podOfInstallation("ours"), *podOfInstallation("earlier")},
		"the file installation": {*podOfInstallation("earlier")},
		"the file admin.token":  {*worker},
	} {
		if got := fmt.Sprint(c.checkIdentity(pods)); !strings.HasPrefix(got, want) {
			t.Errorf("got %s, want %q", got, want)
		}
	}
}
