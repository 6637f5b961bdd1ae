package workload

import (
	"bytes"
	"fmt"
	"math"
	"math/rand/v2"
	"os"
	"path/filepath"
	"reflect"
	"slices"
	"strings"
	"testing"
	"time"
)

func seededRand() *rand.Rand { return rand.New(rand.NewPCG(1, 2)) }

func TestGamma(t *testing.T) {
	for _, cv := range []float64{0.3, 1, 2, 5} {
		rng, sum, squares, n := seededRand(), 0.0, 0.0, 400_000.0
		for range int(n) {
			g := gamma(rng, 1/(cv*cv))
			sum += g
			squares += g * g
		}
		if m, got := sum/n, math.Sqrt(squares/n-sum/n*sum/n); math.Abs(m-1) > 0.03*max(1, cv) || math.Abs(got-cv) > 0.05*cv {
			t.Errorf("CV %g: drawn with mean %.3f and CV %.3f", cv, m, got)
		}
	}
}

func TestFitZipf(t *testing.T) {
	for _, s := range []float64{0.5, 1, 1.43, 3} {
		if got := fitZipf(Zipf(87, s)); math.Abs(got-s) > 1e-9 {
			t.Errorf("the shares of exponent %g fit %g", s, got)
		}
	}
}

// Arrivals follow the pattern's rate and CV, and their number is exact.
func TestArrivals(t *testing.T) {
	c := arrivalPattern{[]float64{1, 0, 3, 0, 0, 4}, []float64{1, 1, 1, 1, 1, 1}}
	at := c.arrivals(seededRand(), 80_000, time.Hour)
	var in [6]int
	for _, x := range at {
		in[x/rateInterval]++
	}
	for i, want := range []int{10_000, 0, 30_000, 0, 0, 40_000} {
		if d := in[i] - want; d*d > 600*600 {
			t.Errorf("window %d has %d calls, want about %d", i, in[i], want)
		}
	}
	for _, want := range []float64{0.5, 1, 3} {
		even := arrivalPattern{[]float64{2, 2, 2, 2, 2, 2}, slices.Repeat([]float64{want}, 6)}
		if got := cv(even.arrivals(seededRand(), 100_000, time.Hour)); math.Abs(got-want) > 0.05*want {
			t.Errorf("gaps of CV %.3f, want %g", got, want)
		}
	}
	for seed := range uint64(300) { // few calls, wild CVs, lengths that end within a window
		rng := rand.New(rand.NewPCG(seed, 9))
		length := rateInterval + time.Duration(rng.Int64N(int64(30*time.Hour)))
		c := fittedClient(rng, rng.Float64())
		for i := range c.cv {
			c.cv[i] = []float64{minCV, 1, maxCV}[rng.IntN(3)]
		}
		n := rng.IntN(30)
		w := c.randomDay(rng, length)
		at := w.arrivals(rng, n, length)
		if len(at) != n || !slices.IsSorted(at) || n > 0 && (at[0] < 0 || at[n-1] >= length) {
			t.Fatalf("seed %d: %d calls within %s: %v", seed, n, length, at)
		}
		for _, x := range at {
			if w.rate[x/rateInterval] == 0 {
				t.Fatalf("seed %d: a call at %s, in a window without any", seed, x)
			}
		}
	}
}

func TestNotebooks(t *testing.T) {
	for _, o := range []NotebookOptions{{}, {Seed: 9}, {Users: 300}, {Users: 1}} {
		got, err := Notebooks(o)
		x := mustDraw(t, got, err)
		const want = 0.125
		if d := duty(x); o.Users != 1 && math.Abs(d-want) > 0.02*want {
			t.Errorf("%+v: cells run for %.4f of the sessions, want %g", o, d, want)
		}
		for i, task := range x.Tasks {
			if task.Class != Interactive || task.GPUs != 1 || task.LoadTime <= 0 || task.UsedMiB <= 0 {
				t.Fatalf("%+v", task)
			}
			free := time.Duration(0)
			for _, r := range task.Requests {
				if r.At < free || r.At+r.Duration > task.Submit+task.Duration+1 {
					t.Fatalf("session %d: a cell at %s for %s, the one before ends at %s, the session at %s", i, r.At, r.Duration, free, task.Submit+task.Duration)
				}
				free = r.At + r.Duration
			}
		}
		again, err := Notebooks(o)
		if !reflect.DeepEqual(x, mustDraw(t, again, err)) {
			t.Errorf("%+v: the same seed gave different notebooks", o)
		}
		o.Seed += 100
		other, err := Notebooks(o)
		if reflect.DeepEqual(x.Tasks, mustDraw(t, other, err).Tasks) {
			t.Errorf("%+v: another seed gives the same notebooks", o)
		}
	}
	if _, err := Notebooks(NotebookOptions{Users: -1}); err == nil || !strings.Contains(err.Error(), "users") {
		t.Errorf("no users: got %v", err)
	}
}

func TestNotebookDistributions(t *testing.T) {
	got, err := Notebooks(NotebookOptions{Seed: 1})
	x := mustDraw(t, got, err)
	var pauses, cells, lengths []float64
	for _, task := range x.Tasks {
		lengths = append(lengths, task.Duration.Hours())
		for k, r := range task.Requests {
			cells = append(cells, r.Duration.Seconds())
			if k > 0 {
				pauses = append(pauses, (r.At - task.Requests[k-1].At - task.Requests[k-1].Duration).Minutes())
			}
		}
	}
	for _, c := range []struct {
		what           string
		got, low, high float64
	}{
		{"sessions of 64 users on four days in five", float64(len(x.Tasks)), 230, 280},
		{"median session in hours", quantile(lengths, 0.5), 3.5, 4.5},
		{"median cell in seconds", quantile(cells, 0.5), 18, 22},
		{"p99 cell in minutes", quantile(cells, 0.99) / 60, 4, 7},
		{"median gap in minutes, which is within a burst", quantile(pauses, 0.5), 0.4, 0.8},
		{"p90 gap in minutes, which is between bursts", quantile(pauses, 0.9), 8, 25},
		{"busy share", duty(x), 0.12, 0.13},
	} {
		if c.got < c.low || c.got > c.high {
			t.Errorf("%s: got %.3g, want %g to %g", c.what, c.got, c.low, c.high)
		}
	}
}

func TestBuiltin(t *testing.T) {
	t.Chdir(t.TempDir())
	for path, class := range map[string]string{"market": Inference, "notebooks": Interactive, "./market": Inference} {
		got, err := Read(path, Options{Seed: 4})
		if x := mustDraw(t, got, err); x.Tasks[0].Class != class {
			t.Errorf("%s: class %q", path, x.Tasks[0].Class)
		}
	}
	if _, err := Read("sub/market", Options{}); err == nil || !strings.Contains(err.Error(), filepath.Join("sub", "serving")) {
		t.Errorf("market in a missing directory: got %v", err)
	}
	if err := os.WriteFile("market", []byte("submit_s,duration_s\n1,2\n"), 0o600); err != nil {
		t.Fatal(err)
	}
	if x, err := Read("market", Options{}); err != nil || len(x.Tasks) != 1 {
		t.Errorf("a file of that name: %v", err)
	}
}

func TestTransformsKeepRequests(t *testing.T) {
	x := &Trace{Tasks: []Task{
		{Name: "late", Submit: 20, Duration: 10, Requests: []Request{{22, 1}, {25, 1}}},
		{Name: "early", Submit: 10, Duration: 20, Requests: []Request{{5, 1}, {12, 2}, {29, 3}}, Phases: []Phase{{5, 0.5}}},
	}}
	x, err := x.finalize("x")
	if err != nil {
		t.Fatal(err)
	}
	show := func(x *Trace) string {
		var b bytes.Buffer
		for _, task := range x.Tasks {
			fmt.Fprint(&b, task.Name, int64(task.Submit), task.Requests, len(task.Phases), ";")
		}
		return b.String()
	}
	all := "early0 [{0s 1ns} {2ns 2ns} {19ns 3ns}] 1;late10 [{12ns 1ns} {15ns 1ns}] 0;"
	if got := show(x); got != all {
		t.Errorf("settled: %s, want %s", got, all)
	}
	if got, want := show(x.Until(15)), "early0 [{0s 1ns} {2ns 2ns}] 1;late10 [{12ns 1ns}] 0;"; got != want {
		t.Errorf("until 15: %s, want %s", got, want)
	}
	if got := show(x); got != all {
		t.Errorf("Until changed the original: %s", got)
	}
	for _, task := range x.Scale(3, 1).Tasks {
		of := x.Tasks[0]
		if task.Name == "late" {
			of = x.Tasks[1]
		}
		if !reflect.DeepEqual(task.Requests, of.Requests) || !reflect.DeepEqual(task.Phases, of.Phases) {
			t.Errorf("scaled: %+v of %+v", task, of)
		}
	}
}
