package inventory

import (
	"fmt"
	"maps"
	"slices"
	"strings"
	"testing"

	corev1 "k8s.io/api/core/v1"
	resourcev1 "k8s.io/api/resource/v1"
	"k8s.io/apimachinery/pkg/api/resource"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"

	"github.com/gpupool/gpupool/internal/core/gpu"
	"github.com/gpupool/gpupool/internal/site/driver/nvidia"
	"github.com/gpupool/gpupool/internal/site/kubernetes/kubetest"
	"github.com/gpupool/gpupool/internal/site/kubernetes/podinfo"
)

func TestResourceSliceUpdates(t *testing.T) {
	c := New("", nil, false)
	c.UpdateNode(&corev1.Node{ObjectMeta: metav1.ObjectMeta{Name: "n"}}, false)
	slice := func(name string, generation, of int64, devices ...string) *resourcev1.ResourceSlice {
		on := "n"
		s := &resourcev1.ResourceSlice{ObjectMeta: metav1.ObjectMeta{Name: name}, Spec: resourcev1.ResourceSliceSpec{
			Driver: podinfo.ClassGPU, NodeName: &on, Pool: resourcev1.ResourcePool{Name: on, Generation: generation, ResourceSliceCount: of},
		}}
		for _, id := range devices {
			kind, rest, _ := strings.Cut(id, " ")
			product := "NVIDIA H100 80GB HBM3"
			d := resourcev1.Device{Name: strings.ReplaceAll(id, " ", "-"), Attributes: map[resourcev1.QualifiedName]resourcev1.DeviceAttribute{
				"type": {StringValue: &kind}, "uuid": {StringValue: &id}, "productName": {StringValue: &product},
			}, Capacity: map[resourcev1.QualifiedName]resourcev1.DeviceCapacity{"memory": {Value: resource.MustParse("81559Mi")}}}
			if parent, is := strings.CutPrefix(rest, "of "); is {
				d.Attributes["parentUUID"] = resourcev1.DeviceAttribute{StringValue: &parent}
				d.Attributes["profile"] = resourcev1.DeviceAttribute{StringValue: new("9g.unknown")}
			}
			if strings.Contains(rest, "sick") {
				d.Taints = []resourcev1.DeviceTaint{{Key: "xid", Effect: resourcev1.DeviceTaintEffectNoSchedule}}
			}
			s.Spec.Devices = append(s.Spec.Devices, d)
		}
		return s
	}
	for _, x := range []struct {
		name string
		s    *resourcev1.ResourceSlice
		gone bool
		want string // GPUs, and how many of them are offered
	}{
		{"two GPUs in one slice", slice("a", 1, 1, "gpu 0", "gpu 1"), false, "2 2"},
		{"one of two new slices", slice("b", 2, 2, "gpu 0"), false, "2 2"},
		{"both new slices, one with MIG instances", slice("a", 2, 2, "gpu 1 sick", "gpu 2", "mig of gpu 2", "mig of another"), false, "3 2"},
		{"one slice is gone", slice("a", 2, 2), true, "3 2"},
		{"both slices are gone", slice("b", 2, 2), true, "3 0"},
		{"the driver is back", slice("c", 1, 1, "gpu 0"), false, "1 1"},
	} {
		c.UpdateResourceSlice(x.s, x.gone)
		n := c.byName["n"]
		got := fmt.Sprint(len(n.host.GPUs), podinfo.Amount(n.Status.Allocatable, podinfo.ResourceGPU))
		if got != x.want || slices.ContainsFunc(slices.Sorted(maps.Keys(n.models)), func(key string) bool { return key != "H100-80GB" }) {
			t.Errorf("%s: %s of %v, wanted %s", x.name, got, slices.Sorted(maps.Keys(n.models)), x.want)
		}
		if x.want == "3 2" && (c.draPools["n"].footprints["mig-of-gpu-2"].mask != wholeMask || c.draPools["n"].footprints["mig-of-another"].draGPU != nil) {
			t.Errorf("%s: %v hold whole GPUs", x.name, c.draPools["n"].footprints)
		}
	}
}

// TestGPUsOfClaim: every claim for GPUs is counted, at the most that it can amount to.
func TestGPUsOfClaim(t *testing.T) {
	c := New("", nil, false)
	c.UpdateNode(kubetest.Node("n", ""), false)
	type exact = resourcev1.ExactDeviceRequest
	selected := []resourcev1.DeviceSelector{{CEL: &resourcev1.CELDeviceSelector{Expression: "true"}}}
	for name, x := range map[string]struct {
		request resourcev1.DeviceRequest
		gpus    int
		opaque  bool
	}{
		"plain":          {resourcev1.DeviceRequest{Exactly: &exact{DeviceClassName: podinfo.ClassGPU, Count: 2}}, 2, false},
		"a selector":     {resourcev1.DeviceRequest{Exactly: &exact{DeviceClassName: podinfo.ClassGPU, Count: 3, Selectors: selected}}, 3, true},
		"any instance":   {resourcev1.DeviceRequest{Exactly: &exact{DeviceClassName: podinfo.ClassMIG, Count: 1}}, 1, true},
		"all":            {resourcev1.DeviceRequest{Exactly: &exact{DeviceClassName: podinfo.ClassGPU, AllocationMode: resourcev1.DeviceAllocationModeAll}}, 8, true},
		"no admin":       {resourcev1.DeviceRequest{Exactly: &exact{DeviceClassName: podinfo.ClassGPU, Count: 1, AdminAccess: new(false)}}, 1, true},
		"a network card": {resourcev1.DeviceRequest{Exactly: &exact{DeviceClassName: "net", Count: 1}}, 0, false},
		"alternatives": {resourcev1.DeviceRequest{FirstAvailable: []resourcev1.DeviceSubRequest{
			{DeviceClassName: "net", Count: 9}, {DeviceClassName: podinfo.ClassGPU, Count: 1}, {DeviceClassName: podinfo.ClassGPU, Count: 4},
		}}, 4, true},
	} {
		got := c.GPUsOfClaim(resourcev1.DeviceClaim{Requests: []resourcev1.DeviceRequest{x.request}})
		if got.GPUs[podinfo.ResourceGPU] != x.gpus || got.KubeSchedulerChooses != x.opaque {
			t.Errorf("%s: got %+v, want %d GPUs and opaque %t", name, got, x.gpus, x.opaque)
		}
	}
}

// onDemand are the devices of a GPU whose instances the driver makes on demand, the whole one first.
func onDemand(name string) []device {
	const product = "NVIDIA H100 80GB HBM3"
	all := []device{{name: name, gpu: name, product: product, memMiB: 81152}}
	for _, p := range nvidia.ModelNamed(product, 81559).Profiles {
		for _, start := range p.Starts {
			all = append(all, device{name: fmt.Sprintf("%s-mig-%s-%d", name, p.Name, start), gpu: name, product: product, profile: p.Name, start: start})
		}
	}
	return all
}

func TestModelOf(t *testing.T) {
	all := onDemand("gpu-0")
	stands := device{product: all[0].product, profile: "3g.40gb", start: -1}
	for _, x := range []struct {
		name    string
		devices []device
		exact   bool
		want    string
	}{
		{"on demand", all, true, "H100-80GB-MIG"},
		{"the scheduler may take it whole", all, false, "H100-80GB"},
		{"not every placement is offered", all[:5], true, "H100-80GB"},
		{"it cannot leave MIG mode", all[1:], true, "H100-80GB-MIG-only"},
		{"overlapping instances are not static", all[1:3], false, ""},
		{"two static instances", []device{stands, stands}, false, "H100-80GB-MIG-2x3g.40gb"},
		{"more than a GPU holds", []device{stands, stands, stands}, true, ""},
		{"an unknown product", []device{{product: "X", profile: "1g.1gb", start: -1}}, true, "X-MIG-1x1g.1gb"},
	} {
		if got := modelOf(x.devices, x.exact); got.Key != x.want || x.want != "" && got.Validate() != nil {
			t.Errorf("%s: %q, wanted %q; %v", x.name, got.Key, x.want, got.Validate())
		}
	}
}

// Kubernetes does not check the allocations that gpupool writes.
func TestOverlappingDevicesAreNotAllocated(t *testing.T) {
	p := &draPool{slices: map[string]resourceSlice{"a": {devices: slices.Concat(onDemand("gpu-0"), onDemand("gpu-1"))}}}
	p.rebuild("n", true)
	for _, x := range []struct {
		has, wants string
		free       bool
	}{
		{"gpu-0", "gpu-0", false},
		{"gpu-0", "gpu-1", true},
		{"gpu-0", "gpu-0-mig-1g.10gb-6", false},
		{"gpu-0-mig-1g.10gb-6", "gpu-0", false},
		{"gpu-0-mig-3g.40gb-4", "gpu-0-mig-1g.10gb-6", false},
		{"gpu-0-mig-3g.40gb-0", "gpu-0-mig-1g.10gb-6", true},
		{"gpu-0-mig-1g.10gb+me-6", "gpu-0-mig-1g.10gb-6", false},
	} {
		a := &allocation{devices: []string{x.has}, pods: []resourcev1.ResourceClaimConsumerReference{{UID: "first"}}}
		c := &Inventory{draPools: map[string]*draPool{"n": p}, allocated: map[string]map[string]*allocation{"n": {"a/b": a}}}
		if err := c.CheckUnallocated("n", []string{x.wants}, "second"); (err == nil) != x.free {
			t.Errorf("%s beside %s: %v", x.wants, x.has, err)
		}
		if err := c.CheckUnallocated("n", []string{x.wants}, "first"); err != nil {
			t.Errorf("a pod conflicts with its own claim: %v", err)
		}
	}
}

// TestConsumableShares: a GPU that the DRA driver lets four claims share counts as four replicas, which are not isolated.
// The device is as applyConsumableShares of kubernetes-sigs/dra-driver-nvidia-gpu publishes it for consumableShares: 4.
func TestConsumableShares(t *testing.T) {
	for _, exact := range []bool{false, true} {
		inv, s := New("", nil, exact), &resourcev1.ResourceSlice{}
		s.Spec = resourcev1.ResourceSliceSpec{Driver: podinfo.ClassGPU, NodeName: new("n"), Pool: resourcev1.ResourcePool{Name: "n", ResourceSliceCount: 1}}
		for _, name := range []string{"gpu-0", "gpu-1"} {
			s.Spec.Devices = append(s.Spec.Devices, resourcev1.Device{
				Name: name, AllowMultipleAllocations: new(true),
				Attributes: map[resourcev1.QualifiedName]resourcev1.DeviceAttribute{"type": {StringValue: new("gpu")}, "productName": {StringValue: new("NVIDIA H100 80GB HBM3")}},
				Capacity:   map[resourcev1.QualifiedName]resourcev1.DeviceCapacity{"memory": {Value: resource.MustParse("81559Mi")}, "shares": {Value: resource.MustParse("4")}},
			})
		}
		inv.UpdateNode(&corev1.Node{ObjectMeta: metav1.ObjectMeta{Name: "n"}}, false)
		inv.UpdateResourceSlice(s, false)
		n := inv.byName["n"]
		if len(n.host.GPUs) != 8 || n.host.Sharing != gpu.SharingReplicas || podinfo.Amount(n.Status.Allocatable, podinfo.ResourceGPU) != 8 {
			t.Errorf("exact %t: %+v offers %v", exact, n.host, n.Status.Allocatable)
		}
		if _, placeable, err := inv.GPURequest(kubetest.Pod("p", 2, 0), Eligibility{All: true}); placeable || err != nil {
			t.Errorf("exact %t: two GPUs are placed on shares: %v", exact, err)
		}
	}
}
