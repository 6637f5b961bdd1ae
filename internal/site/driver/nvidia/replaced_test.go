//go:build cgo && linux

package nvidia

import (
	"strings"
	"testing"

	"github.com/gpupool/gpupool/internal/core/gpu"
	"github.com/gpupool/gpupool/internal/site/unittest"
)

// simOf returns a machine from words such as "a1": GPU a is in PCI slot 1. A final "!" says that it is off the bus.
func simOf(words string) *sim {
	s := newSim("H100-80GB", len(strings.Fields(words)))
	for i, word := range strings.Fields(words) {
		g := s.gpus[i]
		g.UUID, g.PCI, g.lost = "GPU-"+word[:1], word[1:2], strings.HasSuffix(word, "!")
	}
	return s
}

// listedGPUs returns the GPUs of the inventory, and marks the broken ones with "!".
func listedGPUs(t *testing.T, d *Driver) string {
	t.Helper()
	inv, err := d.Observe(t.Context())
	if err != nil {
		t.Fatal(err)
	}
	var words []string
	for _, g := range inv.Hosts[0].GPUs {
		word := strings.TrimPrefix(g.ID, "GPU-")
		if verdicts(t, d)[g.ID].Action == gpu.VerdictBroken {
			word += "!"
		}
		words = append(words, word)
	}
	return strings.Join(words, " ")
}

func TestReplacedGPUIsForgottenAndLostOneIsNot(t *testing.T) {
	base := options(t, "one")
	for starts, want := range map[string]string{
		"a1, b2":                 "b",
		"a1, b2, a1":             "a",
		"a1 b2, c3":              "c",
		"a1 b2, a1 c3":           "a c",
		"a1 b2, a1, a1 c2":       "a c",
		"a1 b2 c3, a1 d3":        "a b! d",
		"a1 b2, a1":              "a b!",
		"a1 b2, a1, a1":          "a b!",
		"a1 b2, b1":              "a! b",
		"a1 b2, a1 b2!":          "a b!",
		"a1 b2, a1 b2! c3":       "a b! c",
		"a1 b2, c1 b2!":          "b! c",
		"a1, ":                   "a!",
		"a1 b2, a1, a1 b2":       "a b",
		"a1 b2 c3, a1 d4, a1 d4": "a b! c! d",
	} {
		o := withNewDir(t, base)
		var d *Driver
		for words := range strings.SplitSeq(starts, ",") {
			d = openSim(t, simOf(words), o)
		}
		unittest.Equal(t, starts, listedGPUs(t, d), want)
	}
}

func TestAdviceForAnAbsentGPUForgetsIt(t *testing.T) {
	o := options(t, "one")
	openSim(t, simOf("a1 b2"), o)
	unittest.Contains(t, "remedy", verdicts(t, openSim(t, simOf("a1"), o))["GPU-b"].Remedy, "--exclude GPU-b")
	for _, o.Exclude = range [][]string{{"GPU-b"}, {"GPU-b"}, nil} {
		unittest.Equal(t, "GPUs", listedGPUs(t, openSim(t, simOf("a1"), o)), "a")
	}
}

// A container may move to another GPU of the same host, whose boot ID keeps the allocations on record.
func TestAllocationOnAReplacedGPUCanBeFreed(t *testing.T) {
	d := openSim(t, simOf("a1"), options(t, "one"))
	mustCarve(t, d, partOf(d, 1, d.whole(0)))
	d = openSim(t, simOf("b2"), d.opts)
	unittest.Equal(t, "GPUs", listedGPUs(t, d), "b")
	_, err := d.Usage(t.Context())
	unittest.Equal(t, "usage", err, nil)
	mustFree(t, d, 1)
	mustCarve(t, d, partOf(d, 2, d.whole(0)))
}
