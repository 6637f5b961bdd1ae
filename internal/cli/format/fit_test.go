package format

import (
	"strings"
	"testing"
)

func TestFitTable(t *testing.T) {
	const whole = "MODEL  TOKENS  REASON\nchat   12      no GPU is free\ncode   0       -\n"
	for width, want := range map[int]string{
		0:  whole,
		29: whole,
		28: "MODEL  REASON\nchat   no GPU is free\ncode   -\n",
		20: "MODEL  REASON\nchat   no GPU is\n       free\ncode   -\n",
		12: "MODEL  REASON\nchat   no GPU is\n       free\ncode   -\n",
	} {
		var got strings.Builder
		FitTable(&got, width, []string{"MODEL", "TOKENS", "REASON"}, [][]string{{"chat", "12", "no GPU\x1bis free"}, {"code", "0", ""}}, "TOKENS")
		if got.String() != want {
			t.Errorf("in %d columns, got\n%swant\n%s", width, &got, want)
		}
	}
}
