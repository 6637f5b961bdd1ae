package cmdenv

import (
	"fmt"
	"io"
	"math/rand/v2"
	"strings"
	"testing"
	"unicode"

	"github.com/goccy/go-yaml"

	"github.com/gpupool/gpupool/client/apitype"
)

// Any string comes back from -o yaml as it was, and no control character is written raw.
func TestYAMLOutputRoundTrip(t *testing.T) {
	pieces := []string{"a", "é", " ", "\x1b[31m", "\n", "\r", "\t", "\a", "\x7f", "\u0085", "\u2028", "\"", "'", ":", "#", "-", "?", "3.10", "null", ".inf", "\\", "<<", "{"}
	rng := rand.New(rand.NewPCG(1, 2))
	type document struct {
		Name    string            `json:"name"`
		Command []string          `json:"command"`
		Labels  map[string]string `json:"labels"`
	}
	for range 2000 {
		var text string
		for range 1 + rng.IntN(4) {
			text += pieces[rng.IntN(len(pieces))]
		}
		var out strings.Builder
		if err := WriteYAML(&out, document{text, []string{text}, map[string]string{"k" + text: text}}); err != nil {
			t.Fatal(err)
		}
		if strings.ContainsFunc(out.String(), func(c rune) bool { return c != '\n' && !unicode.IsPrint(c) }) {
			t.Fatalf("%q is written raw: %q", text, out.String())
		}
		var back document
		if err := yaml.Unmarshal([]byte(out.String()), &back); err != nil || back.Name != text || back.Command[0] != text || back.Labels["k"+text] != text {
			t.Fatalf("%q is written as\n%s\nand read as %q, %v", text, out.String(), back, err)
		}
	}
}

func BenchmarkYAMLOutput(b *testing.B) {
	for _, rows := range []int{10_000, 100_000} {
		b.Run(fmt.Sprint(rows), func(b *testing.B) {
			tasks := make([]apitype.Task, rows)
			for b.Loop() {
				if err := WriteYAML(io.Discard, tasks); err != nil {
					b.Fatal(err)
				}
			}
		})
	}
}
