package api

import (
	"io"
	"slices"
	"strings"
	"testing"
)

func search(t *testing.T, log, words string, tail, chunk int) string {
	var found strings.Builder
	err := searchLog(&found, words, tail, func(w io.Writer) error {
		for piece := range slices.Chunk([]byte(log), chunk) {
			if _, err := w.Write(piece); err != nil {
				return err
			}
		}
		return nil
	})
	if err != nil {
		t.Fatal(err)
	}
	return found.String()
}

func TestSearchLog(t *testing.T) {
	const log = "Loss 1\n\x1b[31mlo\x1b[0mss 2 NaN\r\n10%\r20% loss\nother\nnan LOSS"
	for _, c := range []struct {
		words string
		tail  int
		want  string
	}{
		{"nan loss", 0, "\x1b[31mlo\x1b[0mss 2 NaN\nnan LOSS\n"},
		{"loss", 2, "20% loss\nnan LOSS\n"},
		{"loss", -1, ""},
		{"31m", 0, ""},
	} {
		for _, chunk := range []int{1, 7, 1000} {
			if got := search(t, log, c.words, c.tail, chunk); got != c.want {
				t.Errorf("%q in chunks of %d: got %q, want %q", c.words, chunk, got, c.want)
			}
		}
	}
	endless := strings.Repeat("x", maxSearchedLine-3) + "needle" + strings.Repeat("x", 40*maxSearchedLine)
	if got := search(t, endless, "needle", 10, 32<<10); strings.Count(got, "needle") != 1 {
		t.Errorf("a word at the cut of a long line is found %d times", strings.Count(got, "needle"))
	}
	if got := search(t, endless, "x", 1000, 32<<10); len(got) > maxFoundBytes+2*maxSearchedLine {
		t.Errorf("%d bytes were kept", len(got))
	}
}
