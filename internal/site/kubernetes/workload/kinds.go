package workload

import (
	"path"
	"slices"
	"strings"

	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
)

// kindInfo is a row of the table of known kinds.
type kindInfo struct {
	group, kind         string
	new                 func() Kind
	suspendableVersions []string // API versions to search for suspended objects; nil if gpupool never suspends the kind
	backsOff            bool     // see Workload.BacksOff
}

// resource is the kind's name in API paths and RBAC rules.
func (k kindInfo) resource() string { return strings.ToLower(k.kind) + "s" }

// kinds is the only list of the kinds that gpupool knows.
func kinds() []kindInfo {
	kubeflow := func() Kind { return &kubeflowJob{} }
	replicated := func() Kind { return &replicaSet{} }
	v1 := []string{"v1"}
	return []kindInfo{
		// The columns are group, kind, new, suspendableVersions and backsOff.
		{"batch", "Job", func() Kind { return &job{} }, v1, true},
		{"jobset.x-k8s.io", "JobSet", func() Kind { return &jobSet{} }, []string{"v1alpha2"}, true},
		{"trainer.kubeflow.org", "TrainJob", func() Kind { return &trainJob{} }, []string{"v1alpha1"}, true},
		{"kubeflow.org", "PyTorchJob", kubeflow, v1, false},
		{"kubeflow.org", "TFJob", kubeflow, v1, false},
		{"kubeflow.org", "XGBoostJob", kubeflow, v1, false},
		{"kubeflow.org", "PaddleJob", kubeflow, v1, false},
		{"kubeflow.org", "JAXJob", kubeflow, v1, false},
		{"kubeflow.org", "MPIJob", kubeflow, []string{"v1", "v2beta1"}, false},
		{"ray.io", "RayJob", func() Kind { return &rayJob{} }, v1, false},
		{"ray.io", "RayCluster", func() Kind { return &rayCluster{} }, v1, false},
		{"leaderworkerset.x-k8s.io", "LeaderWorkerSet", func() Kind { return &leaderWorkerSet{} }, nil, false},
		{"apps", "ReplicaSet", replicated, nil, false},
		{"apps", "Deployment", replicated, nil, false},
		{"apps", "StatefulSet", replicated, nil, false},
		{"apps", "DaemonSet", func() Kind { return &independent{} }, nil, false},
		{"", "Pod", func() Kind { return &independent{} }, nil, false}, // such as Spark's driver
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
		for _, version := range k.suspendableVersions {
			paths = append(paths, "/apis/"+k.group+"/"+version+"/"+k.resource())
		}
	}
	return paths
}

// PathIn returns the API path of an object of one of those collections.
func (o *Object) PathIn(collection string) string {
	group, plural := path.Split(collection)
	return group + "namespaces/" + o.Metadata.Namespace + "/" + plural + "/" + o.Metadata.Name
}

// SuspendFieldOf returns the path of the field that suspends objects of a kind. The default is spec.suspend.
func SuspendFieldOf(t metav1.TypeMeta) []string {
	if k := newKind(t); k != nil && k.SuspendField() != nil {
		return k.SuspendField()
	}
	return []string{"spec", "suspend"}
}

// BacksOff reports whether the workload's pods are created by Jobs, whose retry backoff can last minutes.
func (w Workload) BacksOff() bool {
	return slices.ContainsFunc(kinds(), func(k kindInfo) bool { return k.backsOff && k.resource() == w.resource() })
}
