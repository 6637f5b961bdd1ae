package serving

import "testing"

func TestFewestGPUs(t *testing.T) {
	for enough := 3; enough <= 20; enough++ {
		for guess := range 25 {
			got := FewestGPUs(guess, 3, 20, func(n int) bool {
				if n < 3 || n > 20 {
					t.Fatalf("%d was tried", n)
				}
				return n >= enough
			})
			if got != enough {
				t.Errorf("search from %d = %d, want %d", guess, got, enough)
			}
		}
	}
}
