package kubeapi_test

import (
	"fmt"
	"net/http"
	"testing"

	batchv1 "k8s.io/api/batch/v1"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"

	"github.com/gpupool/gpupool/internal/site/kubernetes/kubetest"
	"github.com/gpupool/gpupool/internal/site/unittest"
)

func TestCreatePodSetsOwnerOnlyInOwnNamespace(t *testing.T) {
	const account = `{"metadata": {"name": "gpupool", "uid": "account"}}`
	for _, c := range []struct {
		namespace string
		account   any
		owners    int
	}{{"gpupool", account, 1}, {"team", account, 0}, {"gpupool", http.StatusForbidden, 0}} {
		api := kubetest.NewStub(t)
		api.Reply("GET serviceaccounts/gpupool", c.account)
		p := kubetest.MakePod("p").Pod
		p.Namespace = c.namespace
		created, err := api.CreatePod(t.Context(), p)
		kubetest.Must(t, err)
		unittest.Equal(t, fmt.Sprint(c), len(created.OwnerReferences), c.owners)
	}
}

func TestWritesAreIdempotentAndCheckUIDs(t *testing.T) {
	api, p := kubetest.NewStub(t), kubetest.MakePod("p").Pod
	api.Reply("POST pods", http.StatusConflict)
	api.Reply("GET pods/p", p)
	api.Reply("DELETE pods/p", http.StatusNotFound)
	api.Reply("DELETE jobs/j", http.StatusNotFound)
	_, err := api.CreatePod(t.Context(), p)
	kubetest.Must(t, err)
	kubetest.Must(t, api.DeletePod(t.Context(), p, 0))
	unittest.Contains(t, "deletion", api.Body("DELETE pods/p"), `"preconditions":{"uid":"p"}`)

	job := &batchv1.Job{ObjectMeta: metav1.ObjectMeta{Namespace: "team", Name: "j", UID: "j"}}
	kubetest.Must(t, api.PatchJob(t.Context(), job, map[string]any{}))
	unittest.Equal(t, "patch", api.Body("PATCH jobs/j"), `{"metadata":{"uid":"j"}}`)
	kubetest.Must(t, api.DeleteJob(t.Context(), job))
	job.DeletionTimestamp = new(metav1.Now())
	kubetest.Must(t, api.DeleteJob(t.Context(), job))
	unittest.Equal(t, "writes", api.TakeWrites(), "POST pods, DELETE pods/p, PATCH jobs/j, DELETE jobs/j")
}

func TestGateRemovedOnlyIfNotFound(t *testing.T) {
	api := kubetest.NewStub(t)
	for _, status := range []int{http.StatusOK, http.StatusForbidden, http.StatusNotFound} {
		api.Reply("GET gpupool", status)
		unittest.Equal(t, fmt.Sprint(status), api.GateRemoved(t.Context()), status == http.StatusNotFound)
	}
}
