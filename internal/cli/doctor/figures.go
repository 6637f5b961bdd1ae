package doctor

import (
	"fmt"
	"io"
	"regexp"
	"slices"
	"strings"
	"time"

	"github.com/gpupool/gpupool/client/apitype"
	"github.com/gpupool/gpupool/internal/models/cost"
)

// Figure is a measurement, beside the value that the simulator assumes for it. internal/lab/serving/README.md says which
// constant each one replaces. None names a user, a host or a private model.
type Figure struct {
	Name     string `json:"name"`
	Measured string `json:"measured"`
	Assumed  string `json:"assumed,omitempty"`
}

// AddFigure records a figure, in place of any earlier one of its name.
func (r *Report) AddFigure(name, measured, assumed string) {
	f := Figure{name, measured, assumed}
	if i := slices.IndexFunc(r.Figures, func(old Figure) bool { return old.Name == name }); i >= 0 {
		r.Figures[i] = f
		return
	}
	r.Figures = append(r.Figures, f)
}

// writeFigures prints the figures as a table, with a prefix before each line.
func (r Report) writeFigures(w io.Writer, prefix string) {
	if len(r.Figures) == 0 {
		return
	}
	for i, f := range slices.Concat([]Figure{{"figures", "measured", "assumed"}}, r.Figures) {
		if i > 0 {
			f.Name = "  " + f.Name
		}
		fmt.Fprintln(w, strings.TrimRight(fmt.Sprintf("%s%-21s %-28s %s", prefix, f.Name, f.Measured, f.Assumed), " "))
	}
}

func (t *modelTest) addTime(name string, seconds float64, assumed time.Duration) {
	t.report.AddFigure(name, fmt.Sprintf("%.2f s", seconds), fmt.Sprintf("%.2f s", assumed.Seconds()))
}

// addMemory records a size from the server's ledger. That holds the estimate until a worker has measured it.
func (t *modelTest) addMemory(name string, mib, assumedMiB int64) {
	measured := fmt.Sprint(mib, " MiB")
	if mib <= 0 || mib == assumedMiB {
		measured = "not measured"
	}
	t.report.AddFigure(name, measured, fmt.Sprint(assumedMiB, " MiB"))
}

// describeEngine records what the other figures depend on. It leaves out a version's local part, which anyone can choose.
func (t *modelTest) describeEngine(m apitype.Model) {
	version := ""
	for _, c := range m.Copies {
		version = regexp.MustCompile(`^\d+(\.\d+)*((rc|\.dev|\.post)\d+)*(\+cu\d+\b)?`).FindString(c.Version)
	}
	t.report.AddFigure("engine", strings.TrimSpace(t.fit.Engine+" "+version), "")
	t.report.AddFigure("weights", fmt.Sprintf("%d MiB on %s", t.fit.WeightsMiB, plural(max(t.size.Devices, 1), "GPU")), "")
}

// addGPUMemory records what an engine that has slept takes of each GPU, besides its weights and KV cache.
func (t *modelTest) addGPUMemory(m apitype.Model, e placedEngine) {
	if m.Fit != nil && m.Fit.KVMiB > 0 && t.size.WeightsMiB > 0 {
		weightsMiB := t.size.WeightsMiB / int64(max(t.size.Devices, 1))
		t.addMemory("gpu-overhead", m.Fit.AwakeMiB-m.Fit.KVMiB-weightsMiB, t.size.AsleepMiB()+cost.WorkspaceMiB)
	}
	t.addMemory("gpu-asleep", e.AsleepMiB, t.size.AsleepMiB())
}

// addRepeatedSwap records a sleep and a wake of an engine whose weights were in host memory already.
func (t *modelTest) addRepeatedSwap(m apitype.Model, sleep, wake float64) {
	assumed, kind := t.size.ExpectedTimes(), "stock"
	if m.Fit != nil && strings.Contains(m.Fit.Summary, "uses the copy-once sleep") { // The API has no field for it.
		assumed.Sleep, assumed.Wake, kind = t.size.CopyOnceSleep(assumed.Sleep), t.size.CopyOnceWake(assumed.Wake), "copy-once"
	}
	t.report.AddFigure("sleep-kind", kind, "")
	t.addTime("sleep", sleep, assumed.Sleep)
	t.addTime("wake", wake, assumed.Wake)
}
