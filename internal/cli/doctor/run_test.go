package doctor

import (
	"strings"
	"testing"

	"github.com/gpupool/gpupool/client/apitype"
	"github.com/gpupool/gpupool/internal/site/unittest"
)

func TestHowToFreeAGPU(t *testing.T) {
	heldBy := func(h apitype.Holding) apitype.GPU { return apitype.GPU{Health: "ok", Holders: []apitype.Holding{h}} }
	job := heldBy(apitype.Holding{Task: 1, Tenant: "ann"})
	worker, pin := heldBy(apitype.Holding{Task: 2, Tenant: "models"}), heldBy(apitype.Holding{Task: 3, Tenant: "models"})
	kept := apitype.GPU{Health: "ok", Kept: &apitype.Kept{For: "models"}}
	list := apitype.ModelList{
		Data: []apitype.Model{{ID: "chat", Spec: &apitype.ModelSpec{Pinned: true}}},
		GPUs: []apitype.ModelGPU{{Task: 3, Engines: []apitype.ModelEngine{{Model: "chat"}}}},
	}
	for want, gpus := range map[string][]apitype.GPU{
		"gpupool wait 1":        {pin, job},
		unloadModels:            {job, worker, pin},
		"gpupool models unload": {kept},
		"gpupool gpus":          {{Health: "cordoned", Holders: job.Holders}},
		`gpupool models set "chat" --pinned=false; ` + unloadModels: {pin},
	} {
		if got := strings.Join(easiestToFree(gpus, list), "; "); !strings.HasPrefix(got, want) {
			t.Errorf("got %q, want %q", got, want)
		}
	}
}

func TestCoverage(t *testing.T) {
	passed, failed, busy := ok(""), fail(Degraded, ""), notTested("")
	for want, steps := range map[string][]Result{
		"3 of 3 steps ran":                                     {passed, failed, warn("")},
		"1 of 2 steps ran (1 not applicable here)":             {passed, skip("")},
		"1 of 2 steps was not tested":                          {passed, busy},
		"2 of 3 steps were not tested (1 not applicable here)": {busy, busy, skip("")},
	} {
		unittest.Equal(t, "coverage", describeCoverage(steps), want)
	}
}

func TestShortRAM(t *testing.T) {
	fit := apitype.ModelFit{WeightsMiB: 15 << 10, HostMiB: 18<<10 + 1}
	for _, c := range []struct {
		availableGiB int64
		onDisk       bool
		want         string
	}{
		{16, false, "about 19 GiB, and 16 GiB are left for this model, so 3 GiB more would do"},
		{20, false, "up to 34 GiB"},
		{20, true, "kept for other models"},
		{64, false, ""},
	} {
		e := placedEngine{apitype.ModelEngine{HostMiB: 3 << 10, OnDisk: c.onDisk}, c.availableGiB << 10, nil}
		unittest.Contains(t, "finding", describeShortRAM(e, fit), c.want)
	}
}

// A limit of 10 GiB leaves 9.5. One of 28 would leave only 26.6 of the 27 that are needed.
func TestShortRAMAllowsForTheMargin(t *testing.T) {
	finding := describeShortRAM(placedEngine{availableMiB: 9728}, apitype.ModelFit{HostMiB: 27 << 10})
	unittest.Contains(t, "finding", finding, "19 GiB more would do")
}

func TestShortRAMToPark(t *testing.T) {
	var task apitype.Task
	a10 := apitype.GPU{MemoryMiB: 23028}
	unittest.Contains(t, "unmeasured", describeShortRAMToPark(task, a10, 14<<10), "was not measured, so 9 GiB more would do")
	unittest.Contains(t, "enough RAM", describeShortRAMToPark(task, a10, 60<<10), "")
	task.Usage = &apitype.Judged{MemoryMiB: 512}
	unittest.Contains(t, "measured", describeShortRAMToPark(task, a10, 14<<10), "")
}
