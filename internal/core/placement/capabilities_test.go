package placement

import (
	"fmt"
	"slices"
	"strings"
	"testing"

	"pgregory.net/rapid"

	"github.com/gpupool/gpupool/internal/core/gpu"
	"github.com/gpupool/gpupool/internal/core/work"
)

var (
	fixedOff = gpu.Capabilities{MIG: gpu.MIGOff, NoMIGChangeReason: "needs a reset"}
	fixedOn  = gpu.Capabilities{MIG: gpu.MIGOn, NoMIGChangeReason: "needs a reset"}
	single   = gpu.Capabilities{MIG: gpu.MIGOn, NoMIGChangeReason: "needs a reset", NoMultiGPUReason: "old driver"}
	static   = gpu.Capabilities{MIG: gpu.MIGOn, NoMIGChangeReason: "made by others", Layout: "1g.10gb@1,3g.40gb@4"}
	noWhole  = gpu.Capabilities{MIG: gpu.MIGOn, NoMIGChangeReason: "made by others", Layout: "1g.10gb@1", NoWholeReason: "too small"}
)

func hostWith(caps ...gpu.Capabilities) gpu.HostInfo {
	h := gpu.HostInfo{Name: "h"}
	for i, can := range caps {
		h.GPUs = append(h.GPUs, gpu.GPUInfo{ID: fmt.Sprint(i), Model: "H100-80GB", Capabilities: can})
	}
	return h
}

func TestCapabilitiesLimitPlacement(t *testing.T) {
	type gpus = []gpu.Capabilities
	for _, tc := range []struct {
		name    string
		gpus    gpus
		request work.Request
		want    string // the slices, or why there are none
	}{
		{"a switchable MIG mode is no constraint", gpus{{MIG: gpu.MIGOff}}, work.Request{Milli: 143}, "0 mig 1g.10gb"},
		{"off: a fraction is a share", gpus{fixedOff}, work.Request{Milli: 143}, "0 shared"},
		{"off: the model can be named", gpus{fixedOff}, work.Request{GPUs: 1, Models: []string{"H100-80GB"}}, "0 whole"},
		{"off: no profile", gpus{fixedOff}, work.Request{Profile: "1g.10gb"}, "GPU 0 has MIG off: needs a reset"},
		{"off: combines with a GPU of equal limits", gpus{fixedOff, fixedOn, fixedOff}, work.Request{GPUs: 2}, "0 whole, 2 whole"},
		{"on: a fraction is an instance", gpus{fixedOn}, work.Request{Milli: 100, Isolation: work.IsolationAny}, "0 mig 1g.10gb"},
		{"on: no shares", gpus{fixedOn}, work.Request{Milli: 100, Isolation: work.IsolationShared}, "GPU 0 has MIG on: needs a reset"},
		{"on: whole", gpus{fixedOn}, work.Request{GPUs: 1}, "0 whole"},
		{"on: whole is the last resort", gpus{fixedOn, fixedOff}, work.Request{GPUs: 1}, "1 whole"},
		{"on: one GPU for each process", gpus{single, single}, work.Request{GPUs: 2}, "GPU 0 cannot be combined with other GPUs: old driver"},
		{"layout: the smallest instance that fits", gpus{static}, work.Request{Milli: 286}, "0 mig 3g.40gb"},
		{"layout: none fits", gpus{static}, work.Request{Milli: 600}, "GPU 0 has only the MIG instances 1g.10gb@1,3g.40gb@4: made by others"},
		{"layout: whole has the largest instance's memory", gpus{static}, work.Request{GPUs: 1, GPUMemMiB: 60 << 10}, "GPU 0 has only the MIG instances"},
		{"layout: not whole", gpus{noWhole}, work.Request{GPUs: 1}, "GPU 0 is not available as a whole GPU: too small"},
	} {
		t.Run(tc.name, func(t *testing.T) {
			c := NewCluster(testModels)
			c.SetUsable(c.AddHost(hostWith(tc.gpus...), "p").Number, true, false)
			parts := c.Find(Query{Pool: "p", Request: tc.request})
			if possible := c.Feasible("p", tc.request, false); possible != (parts != nil) {
				t.Errorf("Possible = %v, Find = %v", possible, parts)
			}
			got := c.MissingCapability("p", tc.request)
			if parts != nil {
				var words []string
				for _, s := range parts[0].Slices {
					words = append(words, strings.TrimSpace(fmt.Sprint(s.GPU, " ", s.Mode, " ", s.Profile)))
				}
				got = strings.Join(words, ", ")
			}
			if !strings.HasPrefix(got, tc.want) {
				t.Errorf("got %q, want %q", got, tc.want)
			}
		})
	}
}

// TestCapabilitiesChangeUnderLoad changes capabilities while slices stand. The index must stay
// consistent, and every new slice must respect the capabilities of the moment.
func TestCapabilitiesChangeUnderLoad(t *testing.T) {
	anyCaps := rapid.SliceOfN(rapid.SampledFrom([]gpu.Capabilities{{}, {}, fixedOff, fixedOn, single, static, noWhole}), 3, 3)
	rapid.Check(t, func(t *rapid.T) {
		c := NewCluster(testModels)
		h := c.AddHost(hostWith(anyCaps.Draw(t, "caps")...), "p")
		c.SetUsable(h.Number, true, false)
		var held []work.Part
		var owners []work.Owner
		for step := range 30 {
			switch rapid.IntRange(0, 3).Draw(t, "step") {
			case 0:
				c.SetHost(h.Number, hostWith(anyCaps.Draw(t, "caps")...), "p", h.GPUs)
			case 1:
				if len(held) > 0 {
					i := rapid.IntRange(0, len(held)-1).Draw(t, "freed")
					c.Free(owners[i], held[i])
					held, owners = slices.Delete(held, i, i+1), slices.Delete(owners, i, i+1)
				}
			default:
				r := drawRequest(t)
				r.CPUMilli = 0
				r.MemMiB = 0
				r.Hosts = nil
				c.RecordDemand("p", r)
				for _, p := range c.Find(Query{Pool: "p", Request: r}) {
					checkRespectsCapabilities(t, c, p)
					o := work.Owner{Task: work.TaskID(step + 1)}
					c.Take(Holder{Owner: o}, p)
					held, owners = append(held, p), append(owners, o)
				}
			}
			c.test(t, "a step")
		}
	})
}

func checkRespectsCapabilities(t *rapid.T, c *Cluster, p work.Part) {
	for _, s := range p.Slices {
		can := c.Info(s.GPU).Capabilities
		wrongMode := can.MIG == gpu.MIGOff && s.Mode == gpu.ModeMIG || can.MIG == gpu.MIGOn && s.Mode == gpu.ModeShared
		notInLayout := can.Layout != "" && s.Mode == gpu.ModeMIG && !can.Layout.Has(s.Profile, s.Start)
		if wrongMode || notInLayout || can.NoWholeReason != "" && s.Mode == gpu.ModeWhole || can.NoMultiGPUReason != "" && len(p.Slices) > 1 {
			t.Fatalf("%+v was placed on a GPU with %+v", s, can)
		}
	}
}
