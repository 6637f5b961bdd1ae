package kubernetes

import (
	"slices"
	"testing"

	"k8s.io/apimachinery/pkg/api/meta"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"

	"github.com/gpupool/gpupool/internal/site/kubernetes/controlplane"
	"github.com/gpupool/gpupool/test/harness"
)

// TestKubernetesTrainJobDeadline queues a TrainJob for longer than its deadline, under Trainer's real controller. It must
// not fail while it waits, and must run in its turn.
func TestKubernetesTrainJobDeadline(t *testing.T) {
	t.Parallel()
	c := newCluster(t, 1)
	harness.Must(t, c.StartComponent(c.ctx, controlplane.Operators))
	pool := c.Ready(c.ctx)
	c.manageNamespace("research")
	c.job("research", "ahead", 1, 8, "train")
	c.until("the Job ahead has all GPUs", func() bool { return c.running("research", "ahead") == 1 })
	c.submitTrainJob("research", 2)
	c.until("the TrainJob is queued", func() bool { return c.task(pool, "TrainJob/tune").State == "queued" })

	// The control is a later TrainJob that waits without gpupool, because no node is large enough. Its failure shows
	// that the deadline has passed, and that Trainer enforces it.
	c.create("v1", "Namespace", "unmanaged", object{})
	c.submitTrainJob("unmanaged", 9)
	c.until("the unmanaged TrainJob has missed its deadline", func() bool {
		return slices.ContainsFunc(c.trainJobConditions("unmanaged"), func(k metav1.Condition) bool { return k.Reason == "DeadlineExceeded" })
	})

	hasCondition := func(condition string) bool {
		all := c.trainJobConditions("research")
		if meta.IsStatusConditionTrue(all, "Failed") {
			t.Fatalf("the TrainJob has failed: %+v", all)
		}
		return meta.IsStatusConditionTrue(all, condition)
	}
	if !hasCondition("Suspended") {
		t.Fatal("the queued TrainJob is not suspended")
	}
	c.finish("research", "ahead-")
	c.until("the TrainJob runs", func() bool { return !hasCondition("Suspended") && c.running("research", "tune") == 2 })
	c.finish("research", "tune-")
	c.until("the TrainJob is complete", func() bool { return hasCondition("Complete") })
}

// submitTrainJob creates the TrainJob "tune" of two pods. Its deadline is short, but lets it start and finish on a busy machine.
func (c *realCluster) submitTrainJob(namespace string, gpusPerPod int) {
	c.T.Helper()
	pod := template(gpusPerPod, "train")
	pod["containers"].([]object)[0]["name"] = "node"
	job := object{
		"metadata": object{"labels": object{"trainer.kubeflow.org/trainjob-ancestor-step": "trainer"}},
		"spec":     object{"template": object{"spec": pod}},
	}
	c.create("trainer.kubeflow.org/v1alpha1", "TrainingRuntime", namespace+"/plain", object{"spec": object{
		"mlPolicy": object{"numNodes": 2},
		"template": object{"spec": object{"replicatedJobs": []object{{"name": "node", "template": job}}}},
	}})
	c.create("trainer.kubeflow.org/v1alpha1", "TrainJob", namespace+"/tune", object{"spec": object{
		"runtimeRef":            object{"kind": "TrainingRuntime", "name": "plain"},
		"activeDeadlineSeconds": 30,
	}})
}

func (c *realCluster) trainJobConditions(namespace string) []metav1.Condition {
	var job struct {
		Status struct{ Conditions []metav1.Condition }
	}
	c.list("/apis/trainer.kubeflow.org/v1alpha1/namespaces/"+namespace+"/trainjobs/tune", &job)
	return job.Status.Conditions
}
