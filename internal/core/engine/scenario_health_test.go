package engine

import (
	"fmt"
	"path"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/cockroachdb/datadriven"

	"github.com/gpupool/gpupool/internal/core/gpu"
	"github.com/gpupool/gpupool/internal/core/work"
)

// words returns the positional arguments of a directive.
func words(d *datadriven.TestData) (out []string) {
	for _, a := range d.CmdArgs {
		if len(a.Vals) == 0 {
			out = append(out, a.Key)
		}
	}
	return out
}

// verdict changes what the driver wants done with GPUs: ID VERDICT [WORD…].
func (s *scenario) verdict(w []string) {
	for _, h := range s.hosts {
		for _, g := range h.GPUs {
			if ok, err := path.Match(w[0], g.ID); !ok || err != nil {
				continue
			}
			delete(s.wants, g.ID)
			if v := (Verdict{GPUID: g.ID, Action: gpu.Verdict(w[1]), Reason: strings.Join(w[2:], " ")}); w[1] != "none" {
				if v.Action == gpu.VerdictDrain {
					v.Remedy = "nvidia-smi --gpu-reset -i " + g.ID
				}
				s.wants[g.ID] = v
			}
		}
	}
}

// fault is a fault on a GPU: ID [task=] [ago=].
func (s *scenario) fault(t *testing.T, d *datadriven.TestData) Fault {
	var ago time.Duration
	duration(t, d, "ago", &ago)
	f := Fault{GPUID: d.CmdArgs[0].Key, At: s.now - work.Time(ago), Code: "XID 31", Description: "GPU memory page fault"}
	task := 0
	if d.MaybeScanArgs(t, "task", &task); task > 0 {
		f.Owner = work.Owner{Task: work.TaskID(task), Epoch: s.e.Task(work.TaskID(task)).Epoch}
	}
	return f
}

// refit gives a host other CPU, memory or GPUs.
func (s *scenario) refit(t *testing.T, d *datadriven.TestData) {
	h := &s.hosts[slices.IndexFunc(s.hosts, func(h gpu.HostInfo) bool { return h.Name == d.CmdArgs[0].Key })]
	model := h.GPUs[0].Model
	d.MaybeScanArgs(t, "model", &model)
	for _, a := range d.CmdArgs {
		switch a.Key {
		case "cpu":
			h.CPUMilli = cores(t, a.Vals[0])
		case "mem":
			mib, err := work.ParseMiB(a.Vals[0])
			if err != nil {
				t.Fatal(err)
			}
			h.MemMiB = mib
		case "gpus":
			h.GPUs = nil
			for _, id := range a.Vals {
				h.GPUs = append(h.GPUs, gpu.GPUInfo{ID: id, Model: model})
			}
		}
	}
}

func (s *scenario) healthFact(f Fact) string {
	switch f := f.(type) {
	case HostInfoReplaced:
		if f.Info.Name == "" {
			return fmt.Sprintf("host %d is forgotten: %s", f.Host, f.Reason)
		}
		line := fmt.Sprintf("host %s (%d in %s) has %g CPUs, %d MiB and GPUs", f.Info.Name, f.Host, f.Pool, float64(f.Info.CPUMilli)/1000, f.Info.MemMiB)
		for i, g := range f.Info.GPUs {
			line += fmt.Sprintf(" %d=%s", f.GPUs[i], g.ID)
		}
		return line
	case HostSharingChanged:
		return fmt.Sprintf("host %s shares by %q", s.host(f.Host), f.Sharing)
	case ReleaseRequested:
		return fmt.Sprintf("lease %d.%d recalled %v: %s", f.Task, f.Epoch, !f.Cancelled, f.Reason.Msg)
	case Faulted:
		line := fmt.Sprintf("GPU %d: %s", f.GPU, f.Record())
		if f.Owner.Task > 0 {
			line += fmt.Sprintf(" of task %d", f.Owner.Task)
		}
		if f.Reason != nil {
			line += fmt.Sprintf(", which [%s]: %s", f.Reason.Code, f.Reason.Msg)
		}
		return line
	}
	return fmt.Sprintf("%+v", f)
}

func (s *scenario) health() string {
	var b strings.Builder
	for _, g := range s.e.GPUs() {
		h, faults := s.e.HealthOf(g.Number), s.e.FaultsOf(g.Number)
		if h.Health == gpu.HealthOK && faults.Count == 0 {
			continue
		}
		fmt.Fprintf(&b, "%d %s", g.Number, h.Health)
		if h.Health != gpu.HealthOK {
			fmt.Fprintf(&b, " for %s", s.now.Sub(h.Since))
		}
		if h.By != "" {
			fmt.Fprintf(&b, " by %s: %s", h.By, h.Reason)
		}
		if h.Remedy != "" {
			fmt.Fprintf(&b, "; mend: %s", h.Remedy)
		}
		if faults.Count > 0 {
			fmt.Fprintf(&b, "; %d faults, the last %s", faults.Count, faults.Last)
		}
		b.WriteString("\n")
	}
	if b.Len() == 0 {
		return "all well\n"
	}
	return b.String()
}
