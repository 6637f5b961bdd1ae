package workload

import (
	"math"
	"testing"

	"github.com/gpupool/gpupool/internal/lab/stats"
)

func TestServeGenWindowsKeepTheirRates(t *testing.T) {
	for day := range uint64(serveGenDays + 1) {
		clients, err := ServeGenDay(day)
		if err != nil || len(clients) != serveGenClients {
			t.Fatalf("day %d: %d clients, %v", day, len(clients), err)
		}
		for i, c := range clients {
			counts := make([]float64, ServeGenLength/rateInterval)
			for _, r := range c.DrawChat(stats.NewRand(day, 1), 0.02) {
				counts[r.At/rateInterval]++
			}
			for k, n := range counts {
				if want := float64(c[k].percent) / 100 * 0.02 * rateInterval.Seconds(); math.Abs(n-want) > 1 {
					t.Fatalf("day %d, client %d, window %d: %g requests, want %g", day, i, k, n, want)
				}
			}
		}
	}
}
