package models

import "testing"

func TestCopiesFlag(t *testing.T) {
	for text, want := range map[string][2]int{"": {}, "4": {0, 4}, "2..8": {2, 8}, "0..3": {0, 3}} {
		if s, err := (&modelFlags{copies: text}).parse([]string{"m", "true"}); err != nil || [2]int{s.MinCopies, s.Copies} != want {
			t.Errorf("%q: got %d..%d, %v", text, s.MinCopies, s.Copies, err)
		}
	}
	for _, text := range []string{"8..2", "2..", "..2", "-1", "-1..2", "two", "2-8", "1..2..3", "2...8", "1.5"} {
		if _, err := (&modelFlags{copies: text}).parse([]string{"m", "true"}); err == nil {
			t.Errorf("%q was accepted", text)
		}
	}
}
