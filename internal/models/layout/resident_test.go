package layout

import (
	"testing"

	"github.com/gpupool/gpupool/internal/site/unittest"
)

func TestResidentReplicasHaveHysteresis(t *testing.T) {
	for _, c := range []struct {
		name                     string
		rate                     float64
		saturated, present, want int
	}{
		{"quiet", 0.1, 0, 0, 0},
		{"between the thresholds, shared", 0.7, 0, 0, 0},
		{"between the thresholds, resident", 0.7, 0, 1, 1},
		{"quiet again", 0.1, 0, 3, 0},
		{"busy", 1.5, 0, 0, 1},
		{"a queue overrules the estimate", 0.1, 3, 0, 3},
	} {
		m := Model{Rate: c.rate, Saturated: c.saturated, MaxReplicas: 8, Seconds: 2, SecondsPerRequest: 0.02, TTFT: 10, Deadline: 30}
		unittest.Equal(t, c.name, ResidentReplicas(m, c.present), c.want)
	}
}

func TestQuietKindIsNotHiddenByABusyOne(t *testing.T) {
	busy := Model{Rate: 50, MaxReplicas: 1, Seconds: 0.01, TTFT: 10, Deadline: 30, Base: 0.2}
	quiet := Model{Class: 1, Rate: 0.02, MaxReplicas: 1, Seconds: 2, TTFT: 10, Deadline: 30, Base: 0.9, Start: 60, Switch: 60}
	in := Input{Models: []Model{busy, quiet, quiet, quiet}, Classes: []Class{{Width: 1, GPUs: 1}, {Width: 1, GPUs: 1}}}
	crowded := Predict(in, Workers{1, 1})
	unittest.Equal(t, "it suffices", crowded.Suffices(), false)
	unittest.Equal(t, "workers needed", Needed(in).Workers, Workers{1, 3})
	in.MeanOnly = true
	unittest.Equal(t, "the mean is good", Predict(in, Workers{1, 1}).Good() > 0.99, true)
}

func TestModelThatFillsItsFewSlotsIsResident(t *testing.T) {
	m := Model{Rate: 0.9, MaxReplicas: 1, Seconds: 2, TTFT: 10, Deadline: 30}
	unittest.Equal(t, "with room in its batch", ResidentReplicas(m, 0), 0)
	m.Parallel = 2
	unittest.Equal(t, "with two slots", ResidentReplicas(m, 0), 1)
}
