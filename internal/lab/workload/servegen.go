package workload

import (
	"bytes"
	"compress/gzip"
	_ "embed" // servegen.txt.gz
	"fmt"
	"io"
	"math"
	"math/rand/v2"
	"strings"
	"time"

	"github.com/gpupool/gpupool/internal/core/work"
)

// serveGenExcerpt has a line for each client of each day. testdata/traces/README.md has its source and format.
//
//go:embed servegen.txt.gz
var serveGenExcerpt []byte

// The extent of the excerpt.
const (
	ServeGenLength  = 5 * time.Hour
	serveGenDays    = 14
	serveGenClients = 47
)

// ServeGenClient is one client's rate and burstiness in consecutive windows of ten minutes.
type ServeGenClient []serveGenWindow

type serveGenWindow struct {
	percent int  // of the client's mean rate
	family  rune // of the gaps between requests: G for Gamma, or W for Weibull
	shape   float64
}

// ServeGenDay returns the clients of one evening, the busiest first. The days repeat after two weeks.
func ServeGenDay(day uint64) (clients []ServeGenClient, err error) {
	z, err := gzip.NewReader(bytes.NewReader(serveGenExcerpt))
	if err != nil {
		return nil, err
	}
	text, err := io.ReadAll(z)
	if err != nil {
		return nil, err
	}
	for _, line := range strings.Split(string(text), "\n")[day%serveGenDays*serveGenClients:][:serveGenClients] {
		var c ServeGenClient
		for field := range strings.FieldsSeq(line) {
			var w serveGenWindow
			if _, err := fmt.Sscanf(field, "%d%c%g", &w.percent, &w.family, &w.shape); err != nil {
				return nil, fmt.Errorf("ServeGen's window %q: %w", field, err)
			}
			c = append(c, w)
		}
		clients = append(clients, c)
	}
	return clients, nil
}

// DrawChat generates the client's requests, unsorted, scaled to a mean rate in requests a second. Their lengths are those
// of Chat.
func (c ServeGenClient) DrawChat(rng *rand.Rand, meanRate float64) (all []LLMRequest) {
	seconds := rateInterval.Seconds()
	for i, w := range c {
		// As in ServeGen's generator, the gaps are scaled to fill their window, so that it has its measured rate.
		gaps, sum := make([]float64, int(float64(w.percent)/100*meanRate*seconds+rng.Float64())), 0.0
		for k := range gaps {
			gaps[k] = w.drawGap(rng)
			sum += gaps[k]
		}
		position := rng.Float64() // Otherwise every client would send a request at the end of each window.
		for _, gap := range gaps {
			position += gap / sum
			r := LLMRequest{At: work.Seconds(seconds * (float64(i) + math.Mod(position, 1)))}
			r.Prompt, r.Output = chatTokens(rng)
			all = append(all, r)
		}
	}
	return all
}

// drawGap returns a positive number in an arbitrary unit.
func (w serveGenWindow) drawGap(rng *rand.Rand) float64 {
	const least = 1e-9
	if w.family == 'W' {
		return math.Pow(rng.ExpFloat64(), 1/w.shape) + least
	}
	return gamma(rng, w.shape) + least
}
