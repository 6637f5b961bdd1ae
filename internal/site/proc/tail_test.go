package proc

import (
	"fmt"
	"strings"
	"testing"
)

func TestTail(t *testing.T) {
	filler := strings.Repeat("x", tailBytes-1)
	for name, c := range map[string]struct {
		writes []string
		want   string
	}{
		"short":           {[]string{" one", " two\n"}, "one two"},
		"one large write": {[]string{"ab" + filler}, "b" + filler},
		"split character": {[]string{"ä", filler}, "?" + filler},
	} {
		var tail Tail
		for _, text := range c.writes {
			fmt.Fprint(&tail, text)
		}
		if got := tail.String(); got != c.want {
			t.Errorf("%s: got %q, want %q", name, got, c.want)
		}
	}
}
