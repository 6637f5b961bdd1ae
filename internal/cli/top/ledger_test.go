package top

import (
	"errors"
	"strings"
	"testing"
	"testing/synctest"

	"github.com/gpupool/gpupool/client/apitype"
)

func TestModelsView(t *testing.T) { synctest.Test(t, testModelsView) }

func testModelsView(t *testing.T) {
	w := smallPool()
	s := show(t, w, 80, 14)
	s.keys("6")
	s.has("no GPU serves models now")
	if first, last := w.wants[0], w.wants[len(w.wants)-1]; first.Models || !last.Models {
		t.Errorf("models must be fetched only for their view: %+v", w.wants)
	}

	w.snap.ModelGPUs = []apitype.ModelGPU{
		{
			Task: 2, Host: "fake-0001", Devices: []string{"GPU-3"}, CapacityMiB: 79 << 10, BookedMiB: 58 << 10, HostCapacityMiB: 950 << 10, HostBookedMiB: 90 << 10,
			Engines: []apitype.ModelEngine{
				{Model: "sql", State: "asleep", GPUMiB: 4 << 10, HostMiB: 28 << 10, SwitchS: 1.76, Displaces: []string{"chat", ""}},
				{Model: "chat", State: "awake", GPUMiB: 20 << 10, HostMiB: 18 << 10},
				{State: "asleep", Changes: "awake", GPUMiB: 32 << 10, HostMiB: 30 << 10},
				{Model: "bad\x1b[2J\nname", State: "asleep", GPUMiB: 2 << 10, HostMiB: 14 << 10, SwitchS: 0.01},
			},
		},
		{Task: 9, Host: "fake-0002", Devices: []string{"unknown"}},
	}
	s.keys("r", "j", "j", "j")
	s.golden("models")
	var once strings.Builder
	if err := PrintOnce(&once, w.snap, s.m.opts, 120, 40); err != nil || !strings.Contains(once.String(), "28.0  1.8 s, displaces chat") {
		t.Errorf("one frame lacks the ledger: %v\n%s", err, &once)
	}

	s.keys("/", "s", "q", "l", "enter")
	if len(s.m.modelMemory) != 2 || s.m.modelMemory[1].engine.Model != "sql" {
		t.Errorf("a search for sql shows %+v", s.m.modelMemory)
	}
	s.keys("enter")
	if s.m.detail == nil || s.m.detail.id != 2 {
		t.Errorf("enter opened %+v, want the worker", s.m.detail)
	}
	w.snap.ModelGPUs, w.snap.modelsErr = nil, errors.New("this server has no model endpoint")
	s.keys("esc", "r")
	s.has("this server has no model endpoint")
}
