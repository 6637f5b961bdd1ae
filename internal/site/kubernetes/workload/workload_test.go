package workload

import (
	"context"
	"encoding/json"
	"fmt"
	"net/http"
	"path"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	corev1 "k8s.io/api/core/v1"
	apierrors "k8s.io/apimachinery/pkg/api/errors"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/runtime/schema"
	"k8s.io/apimachinery/pkg/types"

	"github.com/gpupool/gpupool/internal/site/kubernetes/kubetest"
	"github.com/gpupool/gpupool/internal/site/unittest"
)

// owner is an object's apiVersion, its kind, and the rest of its JSON. "403" stands for one that may not be read.
type owner struct{ version, kind, fields string }

// cluster serves a chain of owners, the nearest first, and returns a pod of it. The owners are called 0, 1 and so on.
func cluster(chain []owner, labels map[string]string) (*Owners, *corev1.Pod) {
	ref := func(i int) []metav1.OwnerReference {
		if i == len(chain) {
			return nil
		}
		return []metav1.OwnerReference{{APIVersion: chain[i].version, Kind: chain[i].kind, Name: fmt.Sprint(i), UID: types.UID(fmt.Sprint(i)), Controller: new(true)}}
	}
	get := func(_ context.Context, at string) ([]byte, error) {
		if !strings.Contains(at, "/namespaces/") {
			return []byte("{}"), nil
		}
		i := int(path.Base(at)[0] - '0')
		if chain[i].fields == "403" {
			return nil, apierrors.NewForbidden(schema.GroupResource{}, "", nil)
		}
		x := struct {
			metav1.TypeMeta
			Metadata metav1.ObjectMeta `json:"metadata"`
			Spec     any               `json:"spec"`
			Status   any               `json:"status"`
		}{TypeMeta: metav1.TypeMeta{APIVersion: chain[i].version, Kind: chain[i].kind}}
		if err := json.Unmarshal([]byte("{"+chain[i].fields+"}"), &x); err != nil {
			return nil, err
		}
		x.Metadata.Name, x.Metadata.UID, x.Metadata.OwnerReferences = fmt.Sprint(i), types.UID(fmt.Sprint(i)), ref(i+1)
		return json.Marshal(x)
	}
	return NewOwners(get), &corev1.Pod{ObjectMeta: metav1.ObjectMeta{Namespace: "a", Labels: labels, Annotations: labels, OwnerReferences: ref(0)}}
}

func pods(gpus int) string {
	return fmt.Sprintf(`{"spec": {"containers": [{"resources": {"limits": {"nvidia.com/gpu": %d}}}]}}`, gpus)
}

func replicas(n, gpus int) string {
	return fmt.Sprintf(`{"replicas": %d, "template": %s}`, n, pods(gpus))
}

func jobs(name string, n, parallelism, gpus int, more string) string {
	return fmt.Sprintf(`{"name": %q, "replicas": %d, "template": {"spec": {"parallelism": %d, "completions": %[3]d, "template": %s}}%s}`, name, n, parallelism, pods(gpus), more)
}

func describe(w Workload) string {
	g := w.Gang
	words := []string{fmt.Sprintf("%d of %d", g.Size, g.DesiredPods), g.Unit + g.Name}
	for i, is := range []bool{g.Elastic, g.SizeFromAnnotation, g.Staggered, g.SizeUnknown, g.NeedsOtherGang, g.HasMixedGPUCounts(), !w.RecreatesPods()} {
		if is {
			words = append(words, []string{"elastic", "declared", "staggered", "cohort", "partial", "uneven", "unreadable"}[i])
		}
	}
	return strings.Join(strings.Fields(strings.Join(append(words, strings.Join(w.SuspendField, ".")), " ")), " ")
}

func TestGangs(t *testing.T) {
	type labels = map[string]string
	job := owner{"batch/v1", "Job", `"spec": {"parallelism": 2, "completions": 2}`}
	jobSet := func(all ...string) owner {
		return owner{"jobset.x-k8s.io/v1alpha2", "JobSet", `"spec": {"replicatedJobs": [` + strings.Join(all, ",") + `]}`}
	}
	pytorch := func(master, worker int, more string) []owner {
		return []owner{{"kubeflow.org/v1", "PyTorchJob", `"spec": {"pytorchReplicaSpecs": {"Master": ` + replicas(1, master) + `, "Worker": ` + replicas(3, worker) + `}` + more + `}`}}
	}
	ray := owner{"ray.io/v1", "RayCluster", `"spec": {"headGroupSpec": {"template": ` + pods(0) + `},
		"workerGroupSpecs": [{"groupName": "w", "replicas": 3, "minReplicas": 1, "maxReplicas": 9, "numOfHosts": 2, "template": ` + pods(1) + `}]}`}
	set := owner{"apps/v1", "StatefulSet", `"spec": {"replicas": 2}`}
	lws := owner{"leaderworkerset.x-k8s.io/v1", "LeaderWorkerSet", `"spec": {"replicas": 2, "leaderWorkerTemplate": {"size": 3, "workerTemplate": ` + pods(1) + `}}`}
	node, worker := labels{labelReplicatedJob: "node"}, labels{labelReplicaType: "worker"}
	after := func(status string) string { return `, "dependsOn": [{"name": "first", "status": "` + status + `"}]` }
	for name, x := range map[string]struct {
		chain  []owner
		labels labels
		want   string
	}{
		"Job":                    {[]owner{job}, nil, "2 of 2 spec.suspend"},
		"Job of a CronJob":       {[]owner{job, {"batch/v1", "CronJob", "403"}}, nil, "2 of 2 spec.suspend"},
		"Job of another owner":   {[]owner{job, {"example.com/v1", "Sweep", ""}}, nil, "2 of 2 0"},
		"Job that runs in waves": {[]owner{{"batch/v1", "Job", `"spec": {"parallelism": 4, "completions": 9}, "status": {"succeeded": 3, "failedIndexes": "1,3-5"}`}}, nil, "1 of 2"},
		"JobSet":                 {[]owner{job, jobSet(jobs("first", 1, 1, 0, ""), jobs("node", 3, 2, 1, ""))}, node, "6 of 6 spec.suspend"},
		"JobSet in stages":       {[]owner{job, jobSet(jobs("first", 1, 1, 1, ""), jobs("node", 1, 2, 1, after("Complete")))}, node, "2 of 2 stage1 spec.suspend"},
		"TrainJob with launcher": {[]owner{job, jobSet(jobs("first", 1, 1, 1, ""), jobs("node", 1, 2, 1, after("Ready"))), {"trainer.kubeflow.org/v1alpha1", "TrainJob", ""}}, node, "3 of 3 staggered spec.suspend"},
		"PyTorchJob":             {pytorch(1, 1, ""), worker, "4 of 4 spec.runPolicy.suspend"},
		"master without GPUs":    {pytorch(0, 1, `, "runPolicy": {"schedulingPolicy": {"minAvailable": 3}}`), worker, "2 of 3 elastic spec.runPolicy.suspend"},
		"smaller master":         {pytorch(1, 4, ""), worker, "4 of 4 uneven spec.runPolicy.suspend"},
		"elastic PyTorchJob":     {pytorch(1, 1, `, "elasticPolicy": {"minReplicas": 1}`), worker, "2 of 4 elastic spec.runPolicy.suspend"},
		"GPUs from a webhook":    {pytorch(1, 0, ""), worker, "3 of 3 worker partial spec.runPolicy.suspend"},
		"wrong schema":           {[]owner{{"kubeflow.org/v1", "TFJob", `"spec": {"tfReplicaSpecs": 3}`}}, worker, "0 of -1 cohort"},
		"MPIJob":                 {[]owner{{"kubeflow.org/v2beta1", "MPIJob", `"spec": {"mpiReplicaSpecs": {"Launcher": ` + replicas(1, 0) + `, "Worker": ` + replicas(2, 8) + `}}`}}, labels{labelJobRole: "worker"}, "2 of 2 spec.runPolicy.suspend"},
		"RayCluster":             {[]owner{ray}, labels{labelRayGroup: "w"}, "2 of 6 elastic spec.suspend"},
		"RayJob":                 {[]owner{ray, {"ray.io/v1", "RayJob", `"spec": {"shutdownAfterJobFinishes": true}`}}, labels{labelRayGroup: "w"}, "6 of 6 spec.suspend"},
		"RayJob that autoscales": {[]owner{ray, {"ray.io/v1", "RayJob", `"spec": {"rayClusterSpec": {"enableInTreeAutoscaling": true}}`}}, labels{labelRayGroup: "w"}, "2 of 6 elastic"},
		"LeaderWorkerSet":        {[]owner{set, {"v1", "Pod", ""}, set, lws}, labels{labelGroupIndex: "1", labelWorkerIndex: "2"}, "3 of 3 group1 staggered"},
		"group that is removed":  {[]owner{set, lws}, labels{labelGroupIndex: "2", labelWorkerIndex: "0"}, "3 of 0 group2 staggered"},
		"group named by a hash":  {[]owner{set, lws}, labels{labelGroupIndex: "98765432109876543210f", labelWorkerIndex: "0"}, "3 of 3 group98765432109876543210f staggered"},
		"StatefulSet":            {[]owner{set}, nil, "1 of 2"},
		"declared gang":          {[]owner{set}, labels{AnnotationGang: "2"}, "2 of 2 declared staggered"},
		"Spark":                  {[]owner{{"v1", "Pod", ""}}, nil, "1 of -1"},
		"unknown owner":          {[]owner{{"example.com/v1", "Trainer", ""}}, nil, "0 of -1 cohort"},
		"unreadable owner":       {[]owner{{"argoproj.io/v1alpha1", "Workflow", "403"}}, nil, "1 of -1 unreadable"},
	} {
		owners, p := cluster(x.chain, x.labels)
		if w, err := owners.WorkloadOf(t.Context(), p, time.Time{}); err != nil || describe(w) != x.want {
			t.Errorf("%s: got %q, %v; want %q", name, describe(w), err, x.want)
		}
	}
}

func TestStates(t *testing.T) {
	const ours = `"metadata": {"annotations": {"gpupool.dev/suspended": "true"}}, `
	for x, want := range map[owner]State{
		{"kubeflow.org/v1", "PyTorchJob", `"spec": {"runPolicy": {"suspend": true}}`}:                        Suspended,
		{"kubeflow.org/v1", "PyTorchJob", ours + `"spec": {"runPolicy": {"suspend": true}}`}:                 Active,
		{"batch/v1", "Job", `"status": {"conditions": [{"type": "Failed", "status": "True"}]}`}:              Failed,
		{"batch/v1", "Job", `"status": {"conditions": [{"type": "Failed", "status": "False"}]}`}:             Active,
		{"ray.io/v1", "RayJob", `"status": {"jobDeploymentStatus": "Complete"}`}:                             Succeeded,
		{"ray.io/v1", "RayJob", `"status": {"jobDeploymentStatus": "Running"}`}:                              Active,
		{"kubeflow.org/v1", "Notebook", `"metadata": {"annotations": {"kubeflow-resource-stopped": "now"}}`}: Suspended,
	} {
		owners, p := cluster([]owner{x}, nil)
		if w, err := owners.WorkloadOf(t.Context(), p, time.Time{}); err != nil || w.State != want {
			t.Errorf("%v: got %v, %v; want %v", x, w.State, err, want)
		}
	}
}

// TestOwnersInCircle: two objects that own each other do not keep the server busy for ever.
func TestOwnersInCircle(t *testing.T) {
	owners, p := cluster([]owner{{"batch/v1", "Job", ""}}, nil)
	owners.objects["a/0"] = &Object{kind: &unknownOwner{}, Metadata: p.ObjectMeta}
	if _, err := owners.WorkloadOf(t.Context(), p, time.Time{}); err != nil {
		t.Error(err)
	}
}

// FuzzDecode: no owner, however malformed, makes the server panic or gives a gang without members.
func FuzzDecode(f *testing.F) {
	for _, k := range kinds() {
		f.Add(fmt.Appendf(nil, `{"apiVersion": "%s/v1", "kind": %q, "spec": {"replicas": -1, "completions": -1, "xReplicaSpecs": {"Worker": null}, "replicatedJobs": [null]}}`, k.group, k.kind))
	}
	f.Fuzz(func(t *testing.T, text []byte) {
		x, err := Decode(text)
		if err != nil {
			return
		}
		x.State()
		p := &corev1.Pod{ObjectMeta: metav1.ObjectMeta{Labels: map[string]string{labelReplicaType: "worker", labelRayGroup: rayHeadGroup}}}
		if g := x.kind.Gang(p, singlePodGang()).WithSameGPUCount(); g.Size < 1 && !g.SizeUnknown {
			t.Errorf("a gang of %d", g.Size)
		}
	})
}

func TestJobSettings(t *testing.T) {
	read := func(fields string) Workload {
		owners, p := cluster([]owner{{"batch/v1", "Job", fields}}, nil)
		w, err := owners.WorkloadOf(t.Context(), p, time.Time{})
		kubetest.Must(t, err)
		return w
	}
	unittest.Equal(t, "finished work queue", describe(read(`"status": {"succeeded": 1}`)), "1 of 0")
	unittest.Equal(t, "from another cluster", read(`"spec": {"completions": 1}, "metadata": {"labels": {"gpupool.dev/visitor": "x"}}`).SuspendField, nil)
	unittest.Equal(t, "path", read("").Path, "/apis/batch/v1/namespaces/a/jobs/0")
	unittest.Equal(t, "backs off", read("").BacksOff(), true)
}

func TestSuspendPatch(t *testing.T) {
	field := SuspendFieldOf(metav1.TypeMeta{APIVersion: "kubeflow.org/v1", Kind: "TFJob"})
	unittest.Equal(t, "patch", string(Change{State: JobPreempted}.Patch(field)),
		`{"metadata":{"annotations":{"gpupool.dev/pausing":null,"gpupool.dev/queued-pods":null,"gpupool.dev/suspended":"true"},"labels":{"gpupool.dev/queued":null}},"spec":{"runPolicy":{"suspend":true}}}`)
}

func TestOwnerLookup(t *testing.T) {
	api, p := kubetest.NewStub(t), kubetest.MakePod("p").OwnedBy("example.com/v2", "Study").Pod
	owners := NewOwners(api.GetJSON)
	lookup := func(since time.Time) string {
		w, err := owners.WorkloadOf(t.Context(), p, since)
		return fmt.Sprint(w.Path, w.UnreadableOwner, err)
	}
	uncached := time.Now().Add(time.Hour)
	unittest.Contains(t, "version not served", lookup(uncached), "Study/owner<nil>")
	api.Reply("GET v2", `{"resources": [{"name": "studies", "kind": "Study"}, {"name": "studies/status", "kind": "Study"}]}`)
	unittest.Contains(t, "irregular plural", lookup(uncached), "/studies/owner<nil>")
	api.Reply("GET v2", http.StatusBadGateway)
	api.Reply("GET studies/owner", http.StatusForbidden)
	api.Reply("GET nodes", http.StatusForbidden)
	unittest.Contains(t, "cached", lookup(time.Time{}), "/studies/owner<nil>")
	unittest.Contains(t, "RBAC not loaded yet", lookup(uncached), "cannot read Study owner")
	p.OwnerReferences[0].Name = "../x"
	unittest.Contains(t, "path in the name", lookup(uncached), "not a valid owner")
}

func TestHungAPIIsSkipped(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		owners := NewOwners(func(ctx context.Context, _ string) ([]byte, error) {
			<-ctx.Done()
			return nil, ctx.Err()
		})
		start := time.Now()
		for range 3 {
			_, err := owners.WorkloadOf(t.Context(), kubetest.MakePod("p").OwnedBy("example.com/v1", "Study").Pod, start)
			unittest.Contains(t, "error", err, "deadline exceeded")
		}
		unittest.Equal(t, "time spent", time.Since(start), readTimeout)
	})
}
