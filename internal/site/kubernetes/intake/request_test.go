package intake

import (
	"context"
	"fmt"
	"net/http"
	"slices"
	"strings"
	"testing"

	corev1 "k8s.io/api/core/v1"
	storagev1 "k8s.io/api/storage/v1"
	"k8s.io/apimachinery/pkg/api/resource"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/types"

	"github.com/gpupool/gpupool/internal/core/work"
	"github.com/gpupool/gpupool/internal/site"
	"github.com/gpupool/gpupool/internal/site/kubernetes/kubetest"
	"github.com/gpupool/gpupool/internal/site/kubernetes/podinfo"
	"github.com/gpupool/gpupool/internal/site/kubernetes/workload"
)

// A missing template is cached too, and a claim for other devices needs no DRA node.
func TestClaimTemplateIsReadOnce(t *testing.T) {
	asked := 0
	in := newTestIntake(kubetest.NewClient(t, func(w http.ResponseWriter, r *http.Request) {
		w.Header().Set("Content-Type", "application/json")
		if strings.HasSuffix(r.URL.Path, "/deviceclasses/net") {
			fmt.Fprint(w, `{"apiVersion": "resource.k8s.io/v1", "kind": "DeviceClass"}`)
			return
		}
		asked++
		if !strings.HasSuffix(r.URL.Path, "/research/resourceclaimtemplates/wire") {
			http.NotFound(w, r)
			return
		}
		fmt.Fprint(w, `{"apiVersion": "resource.k8s.io/v1", "kind": "ResourceClaimTemplate", "spec": {"spec": {"devices": {"requests": [{"name": "a", "exactly": {"deviceClassName": "net", "count": 1}}]}}}}`)
	}), nil)
	in.Nodes.UpdateNode(kubetest.Node("one", ""), false)
	pod := func(uid, template string) *corev1.Pod {
		return &corev1.Pod{ObjectMeta: metav1.ObjectMeta{UID: types.UID(uid), Namespace: "research"}, Spec: corev1.PodSpec{
			ResourceClaims: []corev1.PodResourceClaim{{ResourceClaimTemplateName: &template}},
			Containers:     []corev1.Container{{Resources: corev1.ResourceRequirements{Limits: corev1.ResourceList{podinfo.ResourceGPU: resource.MustParse("8")}}}},
		}}
	}
	for _, uid := range []string{"a", "b"} {
		p, err := in.countClaims(t.Context(), pod(uid, "wire"))
		kubetest.Must(t, err)
		if r, err := in.requestFor([]*corev1.Pod{p}); err != nil || r.String() != "8 whole GPUs" {
			t.Errorf("a pod with GPUs and a network card requests %s: %v", r, err)
		}
		if in.assignGroup(t.Context(), pod("not "+uid, "missing")); !strings.Contains(in.pods.of(types.UID("not "+uid)).lastEvent, "missing cannot be read") {
			t.Errorf("event for a missing template: %q", in.pods.of(types.UID("not "+uid)).lastEvent)
		}
	}
	if asked != 2 {
		t.Errorf("two templates were fetched %d times", asked)
	}
}

// amendRecorder is a queue that records the hosts of amended requests.
type amendRecorder struct {
	site.Queue
	hosts []string
	sets  map[string][]string
}

func (q *amendRecorder) Amend(_ context.Context, _ work.TaskID, r work.Request) error {
	q.hosts = append(q.hosts, strings.Join(r.Hosts, " "))
	return nil
}

func (q *amendRecorder) SetNodeSets(_ context.Context, sets map[string][]string) error {
	q.sets = sets
	return nil
}

func TestRequestFollowsZonalVolume(t *testing.T) {
	p, q := kubetest.Pod("p", 1, 0), &amendRecorder{}
	p.Spec.Volumes = make([]corev1.Volume, 1)
	p.Spec.Volumes[0].PersistentVolumeClaim = &corev1.PersistentVolumeClaimVolumeSource{ClaimName: "data"}
	in := newTestIntake(nil, q)
	in.Nodes.UpdateNode(kubetest.Node("a", "east"), false)
	in.Nodes.UpdateNode(kubetest.Node("b", "west"), false)
	hindered := func(when string, want bool) {
		if why := in.Nodes.WhyBlocked(p); (why != "") != want {
			t.Errorf("%s: hindered by %q", when, why)
		}
	}
	hindered("no claim", true)
	data := &corev1.PersistentVolumeClaim{ObjectMeta: metav1.ObjectMeta{Name: "data"}}
	data.Spec.StorageClassName = new("disk")
	in.Nodes.UpdateVolumeClaim(data, false)
	hindered("the volume is being provisioned", true)
	late := storagev1.VolumeBindingWaitForFirstConsumer
	in.Nodes.UpdateStorageClass(&storagev1.StorageClass{ObjectMeta: metav1.ObjectMeta{Name: "disk"}, VolumeBindingMode: &late}, false)
	hindered("the claim waits for its pod", false)
	data.Spec.VolumeName = "disk"
	in.Nodes.UpdateVolumeClaim(data, false)
	hindered("the watch of volumes is behind", true)
	disk := &corev1.PersistentVolume{ObjectMeta: metav1.ObjectMeta{Name: "disk"}}
	disk.Spec.NodeAffinity = &corev1.VolumeNodeAffinity{Required: &corev1.NodeSelector{NodeSelectorTerms: []corev1.NodeSelectorTerm{{
		MatchExpressions: []corev1.NodeSelectorRequirement{{Key: "zone", Operator: "In", Values: []string{"west"}}},
	}}}}
	in.Nodes.UpdateVolume(disk, false)
	hindered("bound", false)

	if in.Nodes.CheckFit(p, "a") == nil || in.Nodes.CheckFit(p, "b") != nil {
		t.Error("the pod must fit only in its volume's zone")
	}
	if where := in.Nodes.PlaceholderFor(p, "").Spec.Affinity.String(); !strings.Contains(where, "west") {
		t.Errorf("an autoscaler may add a node in another zone: %s", where)
	}
	k := in.queued(site.Adopted{}, p)
	for _, n := range []*corev1.Node{kubetest.Node("c", "east"), kubetest.Node("d", "east"), kubetest.Node("e", "west")} {
		in.Nodes.UpdateNode(n, false)
		in.refreshRequest(t.Context(), workload.Gang{}, k)
	}
	if want := []string{"b", "b e"}; !slices.Equal(q.hosts, want) {
		t.Errorf("its task was given the hosts %q, wanted %q", q.hosts, want)
	}
}

// TestNodeSet: a pod that selects hundreds of nodes names them as one set. When a node joins, the set
// changes and the request does not.
func TestNodeSet(t *testing.T) {
	p, q := kubetest.Pod("p", 1, 0), &amendRecorder{}
	p.Spec.NodeSelector = map[string]string{"zone": "west"}
	in := newTestIntake(nil, q)
	in.Nodes.UpdateNode(kubetest.Node("odd", "east"), false)
	for i := range 250 {
		in.Nodes.UpdateNode(kubetest.Node(fmt.Sprint(i), "west"), false)
	}
	k := in.queued(site.Adopted{}, p)
	in.refreshRequest(t.Context(), workload.Gang{}, k)
	in.Nodes.UpdateNode(kubetest.Node("new", "west"), false)
	in.refreshRequest(t.Context(), workload.Gang{}, k)
	if set := q.sets[k.Request.NodeSet]; len(set) != 251 || slices.Contains(set, "odd") || len(q.hosts) != 1 {
		t.Errorf("after %d amendments its set is %v", len(q.hosts), set)
	}
}

// TestKubeletRestarts: the pods that wait for a node keep their turn while it reports no GPUs.
func TestKubeletRestarts(t *testing.T) {
	p := kubetest.Pod("p", 1, 0)
	p.Spec.NodeSelector = map[string]string{"zone": "west"}
	in := newTestIntake(nil, nil)
	restarted := kubetest.Node("b", "west")
	restarted.Status.Capacity = kubetest.Resources(map[corev1.ResourceName]int64{podinfo.ResourceGPU: 0})
	restarted.Status.Allocatable = restarted.Status.Capacity
	in.Nodes.UpdateNode(kubetest.Node("a", "east"), false)
	in.Nodes.UpdateNode(restarted, false)
	if r, err := in.requestFor([]*corev1.Pod{p}); err != nil || r.String() != "1 whole GPU on host b" {
		t.Errorf("the task requests %s: %v", r, err)
	}
}

// TestSharedNames: renamed replicas count against the quota, and their node is a host for such tasks.
func TestSharedNames(t *testing.T) {
	for name, milli := range map[corev1.ResourceName]int{podinfo.ResourceSharedGPU: 1000, "nvidia.com/mig-7g.80gb.shared": 1000, "nvidia.com/mig-3g.40gb.shared": 429} {
		in := newTestIntake(nil, nil)
		n, p := kubetest.Node("n", ""), kubetest.Pod("p", 0, 0)
		n.Status.Capacity = kubetest.Resources(map[corev1.ResourceName]int64{name: 16})
		n.Status.Allocatable, n.Status.Conditions = n.Status.Capacity, []corev1.NodeCondition{{Type: corev1.NodeReady, Status: corev1.ConditionTrue}}
		in.Nodes.UpdateNode(n, false)
		p.Spec.Containers[0].Resources.Limits = kubetest.Resources(map[corev1.ResourceName]int64{name: 1})
		if r, err := in.requestFor([]*corev1.Pod{p}); err != nil || r.QuotaOnlyMilli != milli {
			t.Errorf("%s: the task requests %s: %v", name, r, err)
		}
		if seen := in.Nodes.Observe(); len(seen.Hosts) != 1 || len(seen.Hosts[0].GPUs) != 0 {
			t.Errorf("%s: %+v", name, seen)
		}
	}
}

// If no node suits all its pods, a gang is admitted by quota alone.
func TestGangIntersectsNodeSelectors(t *testing.T) {
	in := newTestIntake(nil, nil)
	in.Nodes.UpdateNode(kubetest.Node("a", "east"), false)
	in.Nodes.UpdateNode(kubetest.Node("b", "west"), false)
	free, east, west := kubetest.Pod("", 1, 1), kubetest.Pod("", 1, 4), kubetest.Pod("", 1, 2)
	east.Spec.NodeSelector, west.Spec.NodeSelector = map[string]string{"zone": "east"}, map[string]string{"zone": "west"}
	if r, err := in.requestFor([]*corev1.Pod{free, east, free}); err != nil || !slices.Equal(r.Hosts, []string{"a"}) || r.CPUMilli != 4000 {
		t.Errorf("%#v, %v", r, err)
	}
	if r, err := in.requestFor([]*corev1.Pod{free, east, west}); err != nil || r.QuotaOnlyMilli != 1000 || r.Members != 3 {
		t.Errorf("pods for two zones: %#v, %v", r, err)
	}
}

func TestRequestOfPod(t *testing.T) {
	const h100, small, large = "NVIDIA-H100-80GB-HBM3", corev1.ResourceName("nvidia.com/mig-1g.10gb"), corev1.ResourceName("nvidia.com/mig-3g.40gb")
	in := newTestIntake(nil, nil)
	for name, x := range map[string]struct {
		product string
		has     map[corev1.ResourceName]int64
	}{
		"whole":  {h100, map[corev1.ResourceName]int64{podinfo.ResourceGPU: 8}},
		"mixed":  {h100, map[corev1.ResourceName]int64{small: 4, large: 1}},
		"single": {h100 + "-MIG-3g.40gb", map[corev1.ResourceName]int64{podinfo.ResourceGPU: 2}},
	} {
		labels := map[string]string{podinfo.LabelProduct: x.product, "nvidia.com/gpu.memory": "81559", "nvidia.com/gpu.count": "1"}
		in.Nodes.UpdateNode(&corev1.Node{ObjectMeta: metav1.ObjectMeta{Name: name, Labels: labels}, Status: corev1.NodeStatus{Capacity: kubetest.Resources(x.has)}}, false)
	}
	type limits = map[corev1.ResourceName]int64
	for _, x := range []struct {
		asks          limits
		less, product string
		want          string // what it asks for, or part of why it does not
	}{
		{limits{podinfo.ResourceGPU: 2}, "", "", "2 whole GPUs"},
		{limits{podinfo.ResourceGPU: 1}, "1", "", "1 whole GPU"},
		{limits{podinfo.ResourceGPU: 1}, "1/7", "", "1/7 GPU of model H100-80GB-MIG-2x3g.40gb"}, // as if the gate did not know of the smaller ones
		{limits{podinfo.ResourceGPU: 1}, "6/7", "", "1 whole GPU"},
		{limits{podinfo.ResourceGPU: 2}, "1/7", "", "conflicts with a limit of 2"},
		{limits{podinfo.ResourceGPU: 1}, "a lot", "", "is not understood"},
		{limits{small: 1}, "1/7", "", "1g.10gb"},
		{limits{large: 1}, "", "", "3g.40gb of model H100-80GB-MIG-1x3g.40gb-4x1g.10gb"}, // those of the single strategy have another name
		{limits{small: 2}, "", "", "quota for 0.286 GPU(s)"},
		{limits{small: 1, podinfo.ResourceGPU: 1}, "", "", "quota for 1.143 GPU(s)"},
		{limits{"nvidia.com/mig-7g.80gb": 1}, "", "", "quota for 1 GPU(s)"},
		{limits{podinfo.ResourceGPU: 1}, "", h100 + "-MIG-3g.40gb", "3g.40gb of model H100-80GB-MIG-2x3g.40gb"},
		{limits{podinfo.ResourceGPU: 2}, "", h100 + "-MIG-3g.40gb", "quota for 2 GPU(s)"},
		{limits{podinfo.ResourceGPU: 1}, "", h100, "1 whole GPU"},
		{limits{podinfo.ResourceGPU: 4}, "", "NVIDIA-B200", "quota for 4 GPU(s)"},
	} {
		p := corev1.Pod{ObjectMeta: metav1.ObjectMeta{Annotations: map[string]string{podinfo.AnnotationGPUs: x.less}}}
		p.Spec.Containers = []corev1.Container{{Resources: corev1.ResourceRequirements{Limits: kubetest.Resources(x.asks)}}}
		if x.product != "" {
			p.Spec.NodeSelector = map[string]string{podinfo.LabelProduct: x.product}
		}
		r, err := in.requestFor([]*corev1.Pod{&p})
		r.Hosts = nil
		got, same := r.String(), r.String() == x.want
		if err != nil {
			got, same = err.Error(), strings.Contains(err.Error(), x.want)
		}
		if !same {
			t.Errorf("%v %q %q: got %q, wanted %q", x.asks, x.less, x.product, got, x.want)
		}
	}
}

func TestRequeueAnnotation(t *testing.T) {
	for value, want := range map[string]bool{"true": true, "false": false} {
		scenario(t, value, job(1), func(f *fixture) {
			f.observe(f.pod("a").Gated().Annotation(podinfo.AnnotationRequeue, value))
			if agreed, said := f.queue.specs[0].RequeueChoice(); agreed != want || !said {
				f.t.Errorf("agreed: %t, said: %t", agreed, said)
			}
		})
	}
	scenario(t, "neither", job(1), func(f *fixture) {
		f.observe(f.pod("a").Gated().Annotation(podinfo.AnnotationRequeue, "yes"))
		f.expectEvent(`expected "true" or "false"`)
	})
}
