package workload

import (
	"math"

	corev1 "k8s.io/api/core/v1"
)

const (
	labelRayGroup = "ray.io/group"
	rayHeadGroup  = "headgroup"
)

// rayCluster is a RayCluster of KubeRay. Its gang is the minimum of each worker group, and the head if that has GPUs.
type rayCluster struct {
	Spec struct {
		Suspend          bool
		HeadGroupSpec    struct{ Template corev1.PodTemplateSpec }
		WorkerGroupSpecs []struct {
			GroupName                                      string
			Replicas, MinReplicas, MaxReplicas, NumOfHosts *int
			Suspend                                        bool
			Template                                       corev1.PodTemplateSpec
		}
	}
}

// Gang implements Kind. It counts as KubeRay's GetWorkerGroupDesiredReplicas does.
func (c *rayCluster) Gang(p *corev1.Pod, _ Gang) Gang {
	roles := []Role{{Name: rayHeadGroup, MinPods: 1, DesiredPods: 1, Template: &c.Spec.HeadGroupSpec.Template}}
	for i := range c.Spec.WorkerGroupSpecs {
		w := &c.Spec.WorkerGroupSpecs[i]
		hosts, maxReplicas := valueOr(w.NumOfHosts, 1), valueOr(w.MaxReplicas, math.MaxInt32)
		if w.Suspend {
			maxReplicas = 0
		}
		minReplicas := min(valueOr(w.MinReplicas, 0), maxReplicas)
		wanted := min(max(valueOr(w.Replicas, 0), minReplicas), maxReplicas)
		roles = append(roles, Role{Name: w.GroupName, MinPods: minReplicas * hosts, DesiredPods: wanted * hosts, Template: &w.Template})
	}
	g := gangOf(roles, p.Labels[labelRayGroup])
	g.Elastic = true
	return g
}

// SuspendField implements Kind.
func (*rayCluster) SuspendField() []string { return []string{"spec", "suspend"} }

// State implements Kind. A cluster never completes, so it is either active or suspended.
func (c *rayCluster) State() State { return conditions(nil).state(c.Spec.Suspend) }

// rayJob is a RayJob, which runs on a RayCluster of its own.
type rayJob struct {
	Spec struct {
		Suspend, ShutdownAfterJobFinishes bool
		RayClusterSpec                    struct{ EnableInTreeAutoscaling bool }
	}
	Status struct{ JobDeploymentStatus string }
}

// Gang implements Kind. KubeRay submits the job only once all replicas are ready. Without an autoscaler to remove
// replicas, the gang must therefore include all of them. childGang is the gang of the job's RayCluster.
func (j *rayJob) Gang(_ *corev1.Pod, childGang Gang) Gang {
	if !j.Spec.RayClusterSpec.EnableInTreeAutoscaling && len(childGang.Roles) > 0 {
		for i := range childGang.Roles {
			childGang.Roles[i].MinPods = childGang.Roles[i].DesiredPods
		}
		childGang.Elastic = false
		return childGang.withRoleTotals()
	}
	return childGang
}

// SuspendField implements Kind. KubeRay rejects the suspension of a job that keeps its cluster (ValidateRayJobSpec).
func (j *rayJob) SuspendField() []string {
	if !j.Spec.ShutdownAfterJobFinishes {
		return nil
	}
	return []string{"spec", "suspend"}
}

// State implements Kind. It treats the deployment status, such as "Complete" or "Failed", as a condition that is true.
func (j *rayJob) State() State {
	return conditions{{j.Status.JobDeploymentStatus, string(corev1.ConditionTrue)}}.state(j.Spec.Suspend)
}
