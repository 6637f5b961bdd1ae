package engine

import (
	"fmt"
	"strings"
	"testing"

	"github.com/cockroachdb/datadriven"

	"github.com/gpupool/gpupool/internal/core/engine/state"
	"github.com/gpupool/gpupool/internal/core/work"
)

// bindingEvent reads the directives with which a cluster reports on pods. It returns nil for others.
func (s *scenario) bindingEvent(t *testing.T, d *datadriven.TestData) Event {
	switch d.Cmd {
	case "bound": // [gpus=]; lines: OWNER [HOST]
		var ev Rebind
		for line := range strings.Lines(d.Input) {
			var b Binding
			if n, err := fmt.Sscanf(line, "%d.%d.%d %s", &b.Owner.Task, &b.Owner.Epoch, &b.Owner.Member, &b.Host); n < 3 {
				t.Fatal(err)
			}
			if d.HasArg("gpus") {
				b.Request = &work.Request{}
				d.ScanArgs(t, "gpus", &b.Request.GPUs)
			}
			ev.Bindings = append(ev.Bindings, b)
		}
		return ev
	case "keep": // GPUS; a line: OWNER
		b := Binding{KeepGPUs: new(number(t, d, 0))}
		if _, err := fmt.Sscanf(d.Input, "%d.%d.%d", &b.Owner.Task, &b.Owner.Epoch, &b.Owner.Member); err != nil {
			t.Fatal(err)
		}
		return Rebind{[]Binding{b}}
	case "overdue": // TASK
		id := work.TaskID(number(t, d, 0))
		return StartOverdue{Task: id, Epoch: s.epoch(t, d, id), Reason: "a pod has not started"}
	case "node-set": // NAME HOST…
		return SetNodeSets{map[string][]string{words(d)[0]: words(d)[1:]}}
	case "status": // TASK [WORD…]
		id := work.TaskID(number(t, d, 0))
		return NoteStatus{Task: id, Epoch: s.epoch(t, d, id), Status: strings.Join(words(d)[1:], " ")}
	}
	return nil
}

func (s *scenario) bindingFact(f Fact) string {
	switch f := f.(type) {
	case PodBindingChanged:
		line := fmt.Sprintf("%s is on %s", f.Owner, s.host(f.Part.Host))
		if len(f.Part.Slices) > 0 {
			return line + " " + sliceList(f.Part.Slices)
		}
		return line + fmt.Sprintf(" without GPUs, charged %g, bound %v", state.MilliToGPUs(f.Part.QuotaOnlyMilli), f.Part.Bound)
	case NodeSetChanged:
		return fmt.Sprintf("node set %s is %v", f.Name, f.Hosts)
	}
	return fmt.Sprintf("%+v", f)
}
