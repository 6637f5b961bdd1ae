package engine

import (
	"fmt"
	"strings"
	"testing"

	"github.com/cockroachdb/datadriven"

	"github.com/gpupool/gpupool/internal/core/work"
)

// This file has the helpers for scenarios and random histories that change pool modes.

// orShadow sometimes replaces static mode with shadow mode, which makes the same decisions.
func (w *world) orShadow(m work.PoolMode) work.PoolMode {
	if m == work.Static && w.modes.IntN(2) == 0 {
		return work.Shadow
	}
	return m
}

func modeLine(f ModeSet) string {
	line := "pool " + f.Pool
	line += fmt.Sprintf(" is %s, by %s: %s", f.Mode, f.By, f.Reason)
	for _, l := range f.Log {
		line += "\n  | " + l
	}
	return line
}

// repeat plays directives again and again.
func (s *scenario) repeat(t *testing.T, d *datadriven.TestData) (last string) {
	for range number(t, d, 0) {
		last = ""
		for line := range strings.Lines(d.Input) {
			cmd, args, err := datadriven.ParseLine(line)
			if err != nil {
				t.Fatal(err)
			}
			last += s.directive(t, &datadriven.TestData{Cmd: cmd, CmdArgs: args})
		}
	}
	return last
}
