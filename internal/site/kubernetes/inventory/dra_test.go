package inventory

import (
	"fmt"
	"slices"
	"testing"

	resourcev1 "k8s.io/api/resource/v1"
	"k8s.io/apimachinery/pkg/types"

	"github.com/gpupool/gpupool/internal/site/kubernetes/kubetest"
	"github.com/gpupool/gpupool/internal/site/kubernetes/podinfo"
	"github.com/gpupool/gpupool/internal/site/runner"
	"github.com/gpupool/gpupool/internal/site/unittest"
)

func draInventory(exact bool) *Inventory {
	inv := New("", nil, exact)
	n, slice := kubetest.DRANode("n")
	inv.UpdateNode(n, false)
	inv.UpdateResourceSlice(slice, false)
	return inv
}

func TestUnmanagedClaimCordonsItsDevice(t *testing.T) {
	for exact, want := range map[bool]string{
		false: "n/1: the ResourceClaim team/claim uses it, and belongs to no pod that gpupool has placed",
		true:  "n/0: the ResourceClaim team/claim has gpu-0, which gpupool did not assign to it",
	} {
		inv, claim := draInventory(exact), kubetest.AllocatedClaim("p", "n", "gpu-0", "gpu-1")
		claim.Status.Allocation.Devices.Results[1].AdminAccess = new(true)
		inv.UpdateResourceClaim(claim, false)
		unittest.Equal(t, "cordons", cordons(inv), []string{want})
		unittest.Equal(t, "allocated", inv.AllocatedMilli(), map[types.UID]int{"p": 1000})
		unittest.Equal(t, "claims", inv.ClaimsOfSinglePods(), []PodClaim{{"team", "claim", "p"}})
		inv.UpdateResourceClaim(claim, true)
		unittest.Equal(t, "cordons after its deletion", cordons(inv), nil)
	}
}

func TestClaimForExtendedResourceIsNotCountedTwice(t *testing.T) {
	inv, claim := draInventory(false), kubetest.AllocatedClaim("p", "n", "gpu-0")
	claim.Annotations = map[string]string{resourcev1.ExtendedResourceClaimAnnotation: "true"}
	inv.UpdateResourceClaim(claim, false)
	unittest.Equal(t, "cordons", cordons(inv), nil)
	unittest.Equal(t, "allocated", inv.AllocatedMilli(), map[types.UID]int{})
}

func TestChosenDevices(t *testing.T) {
	s := runner.Spec{Host: "n", Devices: []string{"n/1"}}
	unittest.Equal(t, "device plugin", inventoryOf(kubetest.ReadyNode("n")).ChosenDevices(s), nil)
	unittest.Equal(t, "counted devices", draInventory(false).ChosenDevices(s), nil)
	unittest.Equal(t, "exact devices", draInventory(true).ChosenDevices(s), []string{"gpu-1"})

	inv := inventoryOf()
	n, slice := kubetest.DRANode("n")
	for i, d := range slice.Spec.Devices {
		slice.Spec.Devices[i].Name = fmt.Sprint("gpu-0-mig-", i)
		d.Attributes["profile"] = resourcev1.DeviceAttribute{StringValue: new("3g.40gb")}
		d.Attributes["parentUUID"] = resourcev1.DeviceAttribute{StringValue: new("parent")}
	}
	inv.UpdateResourceSlice(slice, false)
	inv.UpdateNode(n, false)
	s.Devices = []string{"n/mig-0/3g.40gb/0", "n/mig-0/3g.40gb/4"}
	unittest.Equal(t, "static instances", slices.Sorted(slices.Values(inv.ChosenDevices(s))), []string{"gpu-0-mig-0", "gpu-0-mig-1"})
	unittest.Equal(t, "claimed resources", inv.DRAClaimResources(), "nvidia.com/mig-3g.40gb")
}

func TestDevicesInSlice(t *testing.T) {
	_, slice := kubetest.DRANode("n")
	slice.Spec.Devices[0].Attributes["type"] = resourcev1.DeviceAttribute{StringValue: new("vfio")}
	slice.Spec.Devices[1].ConsumesCounters = []resourcev1.DeviceCounterConsumption{{
		Counters: map[string]resourcev1.CounterRequirement{"memory-slice-5": {}, "memory-slice-4": {}, "multiprocessors": {}},
	}}
	if got := devicesIn(slice); len(got) != 1 || got[0].start != 4 || got[0].units != 2 {
		t.Errorf("got %+v, want one device in the memory slices 4 and 5", got)
	}
	inv := inventoryOf()
	slice.Spec.Driver = "network.example.com"
	inv.UpdateResourceSlice(slice, false)
	unittest.Equal(t, "another driver's slice counts", inv.UsesDRA("n"), false)
}

func TestResourceForProfileSelector(t *testing.T) {
	selector := resourcev1.DeviceSelector{CEL: &resourcev1.CELDeviceSelector{Expression: `device.attributes['gpu.nvidia.com'].profile == '1g.10gb'`}}
	exact := &resourcev1.ExactDeviceRequest{DeviceClassName: podinfo.ClassMIG, Selectors: []resourcev1.DeviceSelector{selector}}
	unittest.Equal(t, "resource", ResourceFor(resourcev1.DeviceRequest{Exactly: exact}), smallMIG)
}
