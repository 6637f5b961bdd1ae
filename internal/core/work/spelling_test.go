package work

import (
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/google/go-cmp/cmp"
)

func TestParseDurationSpellings(t *testing.T) {
	for want, texts := range map[time.Duration][]string{
		90 * time.Minute: {"90m", "90min", "90 Minutes", "1h30m", "1H30M", "1h 30min", "1.5h", "1,5h", "1:30:00", " 5400 sec "},
		36 * time.Hour:   {"1d12h", "1.5d", "1-12:00:00", "36:00:00", "1 day 12 hrs"},
		336 * time.Hour:  {"2w", "14d"},
		0:                {"0", "0s", "0d"},
	} {
		for _, text := range texts {
			if got, err := ParseDuration(text); err != nil || got != want {
				t.Errorf("%q: got %v, %v, want %v", text, got, err, want)
			}
		}
	}
	for _, text := range []string{"", "90", "1:30", "1,500h", "1 month", "h", "1d-1h", "1h30", "99999999w", "1:61:00"} {
		_, err := ParseDuration(text)
		refused(t, text, err, "expected a number and a unit")
	}
}

func FuzzParseDuration(f *testing.F) {
	for _, s := range []string{"90min", "1-12:00:00", "1,5 h", "2d1ns", "-1h"} {
		f.Add(s)
	}
	f.Fuzz(func(t *testing.T, s string) {
		d, err := ParseDuration(s)
		if err != nil {
			return
		}
		if again, err := ParseDuration(FormatDuration(d)); err != nil || again != d {
			t.Errorf("%q is %v, which reads back as %v, %v", s, d, again, err)
		}
	})
}

func TestNormalizeGPUs(t *testing.T) {
	for text, want := range map[string]string{
		"20g": "20G", "20gb": "20GB", "20 gib": "20GiB", "1,5gi": "1.5Gi", ".5g": "0.5G", "0,5": "0,5", "2.0": "2", "2X": "2x", "3G.40GB": "3g.40gb",
		"H100:2": "2:H100", "gpu:a100:4": "4:a100", "gpu:2": "2", "2xH100": "2:H100", "H100:2..8": "2..8:H100", "a100:1g.10gb": "1g.10gb:a100",
		"2:H100-80GB": "2:H100-80GB", "1/7": "1/7", "1,500": "1,500", "lots": "lots",
	} {
		if got := NormalizeGPUs(text); got != want {
			t.Errorf("%q: got %q, want %q", text, got, want)
		}
	}
}

func TestParseGPUsModels(t *testing.T) {
	h100 := []string{"H100-80GB", "H100-94GB"}
	for text, models := range map[string][]string{
		"H100:2": h100, "2:h100": h100, "2:h100-80gb": h100[:1], "2:a10": {"A10"}, "2:l4|t4": {"L4", "T4"}, "2:RTX-4090-24GB": {"RTX-4090-24GB"},
	} {
		if got, err := ParseGPUs(text); err != nil || !cmp.Equal(got, Request{GPUs: 2, Models: models}) {
			t.Errorf("%q: got %+v, %v, want 2 of %q", text, got, err, models)
		}
	}
}

func TestParseMiBIgnoresCase(t *testing.T) {
	for text, want := range map[string]int64{"20g": 19074, "20gb": 19074, "20GB": 19074, "20gib": 20480, "512mi": 512, "1,5 GiB": 1536} {
		if got, err := ParseMiB(text); err != nil || got != want {
			t.Errorf("%q: got %d, %v, want %d", text, got, err, want)
		}
	}
}

func TestArrayLists(t *testing.T) {
	for _, x := range []struct {
		text, written string
		indices       []int
	}{
		{"1,3,5", "1-5:2", []int{1, 3, 5}},
		{"3, 2,1,2", "1-3", []int{1, 2, 3}},
		{"4,4", "4-4", []int{4}},
		{"9,1-3,20-24:4%2", "1-3,9,20,24%2", []int{1, 2, 3, 9, 20, 24}},
	} {
		a, err := ParseArray(x.text)
		if err != nil || a.String() != x.written || a.Size() != len(x.indices) {
			t.Fatalf("%q: got %s with %d tasks, %v, want %s", x.text, a, a.Size(), err, x.written)
		}
		for index := range 30 {
			want := slices.Index(x.indices, index)
			if got, ok := a.Position(index); ok != (want >= 0) || ok && (got != want || a.Index(got) != index) {
				t.Errorf("%q: index %d is at %d, %v, want %d", x.text, index, got, ok, want)
			}
		}
	}
	for text, words := range map[string]string{"1,,2": "FIRST-LAST", "1,": "FIRST-LAST", "0-9999,10001": "at most 10000", "1,4-9000:2": "too many separate"} {
		_, err := ParseArray(text)
		refused(t, text, err, words)
	}
}

func TestGPUListIsRefused(t *testing.T) {
	for text, advice := range map[string]string{
		"0,1": "--gpus 2, or 0.1 for", "1,0": "--gpus 2", "2, 3": "--gpus 2", "0,1,2,3": "--gpus 4", "1,": "--gpus 1", `"device=0,2"`: "--gpus 2", "0,1:H100": "--gpus 2",
	} {
		if r, err := ParseGPUs(text); err == nil || !strings.Contains(err.Error(), advice) {
			t.Errorf("%s: got %v, %v; want an error with %q", text, r, err, advice)
		}
	}
}
