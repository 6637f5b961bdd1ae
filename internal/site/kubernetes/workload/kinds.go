package workload

import (
	"slices"
	"strings"

	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
)

// kindInfo is a row of the table of known kinds.
type kindInfo struct {
	group, kind string
	new         func() Kind
	suspendable []string // the versions in which its objects are listed, if gpupool may suspend them
}

func kinds() []kindInfo {
	kubeflow := func() Kind { return &kubeflowJob{} }
	replicated := func() Kind { return &replicaSet{} }
	v1 := []string{"v1"}
	return []kindInfo{
		{"batch", "Job", func() Kind { return &job{} }, v1},
		{"jobset.x-k8s.io", "JobSet", func() Kind { return &jobSet{} }, []string{"v1alpha2"}},
		{"trainer.kubeflow.org", "TrainJob", func() Kind { return &trainJob{} }, []string{"v1alpha1"}},
		{"kubeflow.org", "PyTorchJob", kubeflow, v1},
		{"kubeflow.org", "TFJob", kubeflow, v1},
		{"kubeflow.org", "XGBoostJob", kubeflow, v1},
		{"kubeflow.org", "PaddleJob", kubeflow, v1},
		{"kubeflow.org", "JAXJob", kubeflow, v1},
		{"kubeflow.org", "MPIJob", kubeflow, []string{"v1", "v2beta1"}},
		{"ray.io", "RayJob", func() Kind { return &rayJob{} }, v1},
		{"ray.io", "RayCluster", func() Kind { return &rayCluster{} }, v1},
		{"leaderworkerset.x-k8s.io", "LeaderWorkerSet", func() Kind { return &leaderWorkerSet{} }, nil},
		{"apps", "ReplicaSet", replicated, nil},
		{"apps", "Deployment", replicated, nil},
		{"apps", "StatefulSet", replicated, nil},
		{"apps", "DaemonSet", func() Kind { return &independent{} }, nil},
		{"", "Pod", func() Kind { return &independent{} }, nil}, // such as Spark's driver
	}
}

// newKind returns an empty object of a kind, or nil if the kind is not known.
func newKind(t metav1.TypeMeta) Kind {
	gvk := t.GroupVersionKind()
	for _, k := range kinds() {
		if k.group == gvk.Group && k.kind == gvk.Kind {
			return k.new()
		}
	}
	return nil
}

// SuspendableCollections are the API paths of all kinds that gpupool suspends, across namespaces.
func SuspendableCollections() (paths []string) {
	for _, k := range kinds() {
		for _, version := range k.suspendable {
			paths = append(paths, "/apis/"+k.group+"/"+version+"/"+strings.ToLower(k.kind)+"s")
		}
	}
	return paths
}

// SuspendFieldOf is the field that suspends objects of a kind, if any of them can be.
func SuspendFieldOf(t metav1.TypeMeta) []string {
	if k := newKind(t); k != nil && k.SuspendField() != nil {
		return k.SuspendField()
	}
	return []string{"spec", "suspend"}
}

// BacksOff reports whether its pods are created by Jobs, which wait for minutes between two tries.
func (w Workload) BacksOff() bool {
	return slices.Contains([]string{"jobs", "jobsets", "trainjobs"}, w.resource())
}
