package kubernetes

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"
	"testing"

	corev1 "k8s.io/api/core/v1"
	storagev1 "k8s.io/api/storage/v1"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/types"

	"github.com/gpupool/gpupool/internal/core/work"
	"github.com/gpupool/gpupool/internal/site"
	"github.com/gpupool/gpupool/internal/site/runner"
)

func inZone(name, zone string) *corev1.Node {
	has := quantitiesOf(map[corev1.ResourceName]int64{resourceGPU: 8, corev1.ResourceCPU: 64})
	return &corev1.Node{
		ObjectMeta: metav1.ObjectMeta{Name: name, Labels: map[string]string{"zone": zone}},
		Status:     corev1.NodeStatus{Capacity: has, Allocatable: has},
	}
}

func needing(uid types.UID, gpus, cpus int64) *corev1.Pod {
	p := &corev1.Pod{ObjectMeta: metav1.ObjectMeta{UID: uid}}
	p.Spec.Containers = []corev1.Container{{Resources: corev1.ResourceRequirements{Requests: quantities(1000*cpus, 0)}}}
	if gpus > 0 {
		p.Spec.Containers[0].Resources.Limits = quantitiesOf(map[corev1.ResourceName]int64{resourceGPU: gpus})
	}
	return p
}

// amended is a line that notes the hosts which a task was given.
type amended struct {
	site.Queue
	hosts []string
}

func (q *amended) Amend(_ context.Context, _ work.TaskID, r work.Request) error {
	q.hosts = append(q.hosts, strings.Join(r.Hosts, " "))
	return nil
}

// TestZone follows a cloud's disk from its claim to a new node in its zone.
func TestZone(t *testing.T) {
	p, q := needing("p", 1, 0), &amended{}
	p.Spec.Volumes = make([]corev1.Volume, 1)
	p.Spec.Volumes[0].PersistentVolumeClaim = &corev1.PersistentVolumeClaimVolumeSource{ClaimName: "data"}
	in := &intake{q: q, Cluster: &Cluster{nodes: map[string]*node{}, waits: map[types.UID]*corev1.Pod{"p": p}}}
	in.seeNode(inZone("a", "east"), false)
	in.seeNode(inZone("b", "west"), false)
	hindered := func(when string, want bool) {
		if why := in.hindered(p); (why != "") != want {
			t.Errorf("%s: hindered by %q", when, why)
		}
	}
	hindered("volumes cannot be seen", false)
	in.volumes = newVolumes()
	hindered("no claim", true)
	data := &corev1.PersistentVolumeClaim{ObjectMeta: metav1.ObjectMeta{Name: "data"}}
	data.Spec.StorageClassName = new("disk")
	in.volumes.seeClaim(data, false)
	hindered("the disk is being made", true)
	late := storagev1.VolumeBindingWaitForFirstConsumer
	in.volumes.seeClass(&storagev1.StorageClass{ObjectMeta: metav1.ObjectMeta{Name: "disk"}, VolumeBindingMode: &late}, false)
	hindered("the claim waits for its pod", false)
	data.Spec.VolumeName = "disk"
	in.volumes.seeClaim(data, false)
	hindered("the watch of volumes is behind", true)
	disk := &corev1.PersistentVolume{ObjectMeta: metav1.ObjectMeta{Name: "disk"}}
	disk.Spec.NodeAffinity = &corev1.VolumeNodeAffinity{Required: &corev1.NodeSelector{NodeSelectorTerms: []corev1.NodeSelectorTerm{{
		MatchExpressions: []corev1.NodeSelectorRequirement{{Key: "zone", Operator: "In", Values: []string{"west"}}},
	}}}}
	in.volumes.seeVolume(disk, false)
	hindered("bound", false)

	if in.misfit(p, "a") == nil || in.misfit(p, "b") != nil {
		t.Error("it is not let go to its zone alone")
	}
	if where := in.roomFor(p).Spec.Affinity.String(); !strings.Contains(where, "west") {
		t.Errorf("an autoscaler may add a node in another zone: %s", where)
	}
	k := &claim{pods: []types.UID{"p"}}
	for _, n := range []*corev1.Node{inZone("c", "east"), inZone("d", "east"), inZone("e", "west")} {
		in.seeNode(n, false)
		in.refit(t.Context(), &group{}, k)
	}
	if want := []string{"b", "b e"}; !slices.Equal(q.hosts, want) {
		t.Errorf("its task was given the hosts %q, wanted %q", q.hosts, want)
	}
}

// TestOddNode: one node that they cannot use lets no waiting pods go past the line.
func TestOddNode(t *testing.T) {
	p, q := needing("p", 1, 0), &amended{}
	p.Spec.NodeSelector = map[string]string{"zone": "west"}
	in := &intake{q: q, Cluster: &Cluster{nodes: map[string]*node{}, waits: map[types.UID]*corev1.Pod{"p": p}}}
	for i := range 250 {
		in.seeNode(inZone(fmt.Sprint(i), "west"), false)
	}
	in.seeNode(inZone("odd", "east"), false)
	for task := range work.TaskID(3) {
		in.refit(t.Context(), &group{}, &claim{Adopted: site.Adopted{Task: task}, pods: []types.UID{"p"}})
	}
	all := slices.Compact(slices.Sorted(strings.FieldsSeq(strings.Join(q.hosts, " "))))
	if len(all) != 250 || slices.Contains(all, "odd") {
		t.Errorf("three tasks wait for %v", all)
	}
}

func TestUnlikeGang(t *testing.T) {
	c := &Cluster{nodes: map[string]*node{}}
	c.seeNode(inZone("a", "east"), false)
	c.seeNode(inZone("b", "west"), false)
	free, east, west := needing("", 1, 1), needing("", 1, 4), needing("", 1, 2)
	east.Spec.NodeSelector, west.Spec.NodeSelector = map[string]string{"zone": "east"}, map[string]string{"zone": "west"}
	s, _, err := c.taskOf("", owner{}, free, east, free)
	if r := s.Request; err != nil || !slices.Equal(r.Hosts, []string{"a"}) || r.CPUMilli != 4000 {
		t.Errorf("%#v, %v", r, err)
	}
	if _, _, err := c.taskOf("", owner{}, free, east, west); !errors.Is(err, errUnlike) {
		t.Errorf("pods for two zones are one task: %v", err)
	}
}

func TestSpare(t *testing.T) {
	c := &Cluster{
		nodes: map[string]*node{}, residents: map[string]map[types.UID]resident{},
		members: map[runner.ID]*member{{Task: 1, Epoch: 1}: {spec: runner.Spec{Adopted: "x", CPUMilli: 8000}}},
	}
	c.seeNode(inZone("n", ""), false)
	ours, grown, placeholder, ended := needing("ours", 1, 8), needing("ours", 1, 10), needing("room", 0, 30), needing("web", 0, 4)
	ours.Annotations = map[string]string{annotationProgram: "/1.1.0"}
	grown.Annotations, placeholder.Spec.Priority, ended.Status.Phase = ours.Annotations, new(int32(-1)), corev1.PodFailed
	for i, x := range []struct {
		pod         *corev1.Pod
		free, pools int64
	}{{needing("web", 0, 4), 60, 60}, {ours, 52, 60}, {grown, 50, 58}, {placeholder, 50, 58}, {ended, 54, 62}} {
		x.pod.Spec.NodeName = "n"
		kept, err := slim(x.pod)
		must(t, err)
		c.seeLoad(kept.(*corev1.Pod), false) //nolint:forcetypeassert // as given
		if free, pools := c.spare(c.nodes["n"]); free.cpuMilli != 1000*x.free || pools.cpuMilli != 1000*x.pools {
			t.Errorf("step %d: %v are free and %v the pool's, wanted %d and %d CPUs", i, free, pools, x.free, x.pools)
		}
		if c.misfit(needing("", 1, x.free), "n") != nil || c.misfit(needing("", 1, x.free+1), "n") == nil {
			t.Errorf("step %d: not exactly %d CPUs fit", i, x.free)
		}
	}
}
