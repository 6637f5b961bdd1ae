package serving

import (
	"testing"
	"time"
)

// The first case is the worked example of the published measure.
func TestMeter(t *testing.T) {
	const s = time.Second
	for _, x := range []struct {
		name        string
		first, next time.Duration
		tokens      [][3]time.Duration // the first, the time between them, how many
		want        float64
	}{
		{"published", 3 * s, 2 * s, [][3]time.Duration{{3 * s, 0, 1}, {6 * s, s, 3}}, 5.0 / 8},
		{"all at once", 10 * s, s, [][3]time.Duration{{s, 0, 100}}, 1},
		{"late first token", 10 * s, s, [][3]time.Duration{{15 * s, s, 6}}, 5.0 / 20},
		{"buffered tokens hide a stall", s, s, [][3]time.Duration{{s, 0, 10}, {11 * s, 0, 1}}, 1},
		{"a bit too slow", s, s, [][3]time.Duration{{s, 2 * s, 2}}, 1.0 / 3},
	} {
		m, o := meter{arrival: epoch}, Objectives{TTFT: x.first, ITL: x.next}
		for _, k := range x.tokens {
			m.addTokens(&o, epoch.Add(k[0]), k[1], int(k[2]), &scoreboard{})
		}
		if got := m.attained(); got != x.want {
			t.Errorf("%s: got %v, expected %v", x.name, got, x.want)
		}
	}
}

// Adding tokens in bulk must equal adding them one by one.
func TestTokensOneByOne(t *testing.T) {
	o := Objectives{TTFT: time.Second, ITL: 100 * time.Millisecond}
	for _, ms := range []int{10, 99, 100, 101, 130, 300} {
		every := time.Duration(ms) * time.Millisecond
		a, b := meter{arrival: epoch}, meter{arrival: epoch}
		at := epoch.Add(500 * time.Millisecond)
		a.addTokens(&o, at, every, 200, &scoreboard{})
		for range 200 {
			b.addTokens(&o, at, every, 1, &scoreboard{})
			at = at.Add(every)
		}
		if a != b {
			t.Errorf("%s: %+v, one by one %+v", every, a, b)
		}
	}
}
