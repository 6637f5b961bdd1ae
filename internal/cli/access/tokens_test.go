package access

import "testing"

func TestFractionalDaysAreRounded(t *testing.T) {
	text := "0.7d"
	if err := expandDays(&text); err != nil || text != "16h48m0s" {
		t.Errorf("got %s, %v, want 16h48m0s", text, err)
	}
}
