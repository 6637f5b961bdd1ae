package serving

import (
	"fmt"
	"math"
	"math/rand/v2"
	"reflect"
	"slices"
	"testing"
	"time"

	"github.com/gpupool/gpupool/internal/lab/workload"
	"github.com/gpupool/gpupool/internal/models/cost"
	"github.com/gpupool/gpupool/internal/models/schedule/event"
)

const (
	settingsLength = 45 * time.Minute
	lastChange     = 12 * time.Minute // Models are added and pinned until then.
	settingsJob    = 10 * time.Minute
)

// settingsDraw is a small server whose models have drawn settings.
type settingsDraw struct {
	Deployment
	traffic *Traffic
	costs   ClusterConfig
	models  []drawnModel
	jobAt   time.Duration // 0 if there is no job
}

// drawnModel is what the simulator's Model lacks. Times count from the start of the traffic.
type drawnModel struct {
	addedAt, pinnedAt time.Duration
	unloads           []string
	flags             []string
}

func (d *settingsDraw) String() string {
	text := fmt.Sprintf("%d %s, job at %s", d.GPUs, d.GPU, d.jobAt)
	for i, m := range d.models {
		x := &d.traffic.Models[i]
		text += fmt.Sprintf("\n%d: %s at %g/s, %d x %d MiB, copies %d..%d, added %s, set %s %v",
			i, x.Name, d.Groups[i].Load, x.devices(), d.leastMiB(i), x.MinReplicas, x.MaxReplicas, m.addedAt, m.pinnedAt, m.flags)
	}
	return text
}

func drawSettings(seed uint64) *settingsDraw {
	rng := rand.New(rand.NewPCG(seed, 113))
	d := &settingsDraw{}
	for !d.drawServer(rng, seed) {
		*d = settingsDraw{}
	}
	someTime := func(limit time.Duration) time.Duration {
		return time.Duration(rng.Int64N(int64(limit))).Round(time.Second)
	}
	isDeclared := rng.IntN(4) == 0 // All models come at once, as from a configuration file.
	d.models = make([]drawnModel, len(d.traffic.Models))
	for i := range d.models {
		m := &d.models[i]
		if !isDeclared {
			m.addedAt = someTime(lastChange)
		}
		m.pinnedAt = max(m.addedAt, oneOf(rng, 0, someTime(lastChange)))
		d.drawFlags(rng, i)
	}
	d.traffic.Requests = slices.DeleteFunc(d.traffic.Requests, func(r workload.LLMRequest) bool { return r.At <= leadIn+d.models[r.Model].addedAt })
	if d.GPUs > 1 && rng.IntN(3) == 0 {
		d.jobAt = lastChange + someTime(lastChange)
	}
	d.drawLongAnswers(seed)
	return d
}

// drawServer draws GPUs and two to six models, of which the first is busy. It reports whether each would run alone.
func (d *settingsDraw) drawServer(rng *rand.Rand, seed uint64) bool {
	d.GPU = oneOf(rng, "H100-80GB", "H100-80GB", "A100-40GB", "L40S", "L40S", "RTX-4090")
	d.GPUs = oneOf(rng, 1, 1, 2, 2, 2, 3, 3, 4, 4, 6)
	d.HostGiB = 256 * int64(d.GPUs)
	for range 2 + rng.IntN(5) {
		g := Group{Count: 1, MaxReplicas: 1, Clients: oneOf(rng, workload.Short, workload.Chat, workload.Code)}
		g.ModelKey = oneOf(rng, "embed", "embed", "4b", "8b", "8b", "8bq", "14b", "32b", "27b", "oss20b", "70b2")
		g.Load = math.Round(5*math.Pow(10, rng.Float64())) / 1000
		d.Groups = append(d.Groups, g)
	}
	d.Groups[0].Load = oneOf(rng, 0.1, 0.3, 0.7)
	if d.GPU == "H100-80GB" && rng.IntN(2) == 0 { // Long answers outgrow a default cache.
		d.Groups[0].ModelKey, d.Groups[0].Clients = "8b", workload.Reasoning
	}
	var err error
	d.traffic, d.costs, err = d.Generate(seed, settingsLength)
	return err == nil && !slices.ContainsFunc(d.traffic.Models, func(m Model) bool { return m.devices() > 2 })
}

func (d *settingsDraw) drawFlags(rng *rand.Rand, i int) {
	m, drawn := &d.traffic.Models[i], &d.models[i]
	has := func(flag string, oneIn int) bool {
		if rng.IntN(oneIn) > 0 {
			return false
		}
		drawn.flags = append(drawn.flags, flag)
		return true
	}
	m.Pinned = has("pinned", 4)
	if has("copies", 4) {
		m.MaxReplicas = oneOf(rng, 2, 4)
	}
	if has("min-copies", 6) {
		m.MinReplicas = min(oneOf(rng, 1, 2), m.MaxReplicas)
	}
	if has("ttl", 6) {
		m.TTL = oneOf(rng, time.Minute, 5*time.Minute)
	}
	if has("wait-timeout", 8) {
		m.QueueTimeout = oneOf(rng, time.Minute, 8*time.Minute)
	}
	if has("start-timeout", 8) {
		m.StartTimeout = 10 * time.Minute
	}
	if has("slo", 8) {
		m.TTFT = oneOf(rng, 3*time.Second, 30*time.Second)
		m.ITL = oneOf(rng, 50*time.Millisecond, 200*time.Millisecond)
	}
	if has("parallel", 6) {
		m.Parallel = oneOf(rng, 4, 16, 64)
		m.Memory.Parallel = m.Parallel
	}
	if has("unloads", 8) {
		drawn.unloads = []string{engineName((i + 1) % len(d.models))}
	}
	switch mib := d.costs.deviceMiB(); {
	case has("gpus", 8):
		m.Memory.DeclaredShare = 1
		if m.devices() == 1 && m.Memory.Fits(mib/2) {
			m.Memory.DeclaredShare = oneOf(rng, 0.5, 1)
		}
	case !m.Memory.NoKV && has("fixed-cache", 8):
		m.Memory.UserKVMiB = min(2*m.Memory.RequiredKVMiB(), cost.Usable(mib)-m.Memory.BaseMiB())
	}
}

// catalogueAt completes the simulator's definitions, and returns those that exist at some time.
func (d *settingsDraw) catalogueAt(at time.Duration, all []event.Model) (present []event.Model) {
	for i, m := range all {
		m.Unloads = d.models[i].unloads
		if at < d.models[i].pinnedAt {
			m.Pinned, m.MinReplicas = false, 0
		}
		if at >= d.models[i].addedAt {
			present = append(present, m)
		}
	}
	return present
}

// TestEverySettingIsDrawn fails for a field of the scheduler's models that never varies in TestSettingsCompose.
func TestEverySettingIsDrawn(t *testing.T) {
	t.Parallel()
	reasons := map[string]string{
		"Launch": "TestChanges draws it", "OnTrial": "TestChanges draws it",
		"Family":       "it follows from the files, and team-fine-tunes has it",
		"Unpin":        "it is only the text of a remedy",
		"FilesOn":      "it is observed, not set",
		"PastRequests": "it is observed, not set",
		"Hosts":        "the simulator has no node selectors",
		"RunByDaemon":  "the simulator has no containers", "OnePerHost": "the simulator has no containers",
	}
	values := map[string][]string{}
	for seed := range uint64(20) {
		d := drawSettings(seed)
		for _, m := range d.catalogueAt(lastChange, newSettingsRun(d).definitions) {
			for field, value := range reflect.ValueOf(m).Fields() {
				values[field.Name] = append(values[field.Name], fmt.Sprint(value))
			}
			values["--gpus"] = append(values["--gpus"], fmt.Sprint(m.Memory.DeclaredShare))
			values["a fixed cache"] = append(values["a fixed cache"], fmt.Sprint(m.Memory.UserKVMiB))
		}
	}
	for name, seen := range values {
		if isDrawn := len(slices.Compact(seen)) > 1; isDrawn == (reasons[name] != "") {
			t.Errorf("%s must be either drawn by drawFlags or listed here with a reason; it is drawn: %t", name, isDrawn)
		}
	}
}
