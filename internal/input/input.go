// Package input reads the files that people write: YAML, CSV tables, environment files and
// secrets. It is the one place that knows about encodings, line ends, separators, and the
// spellings of numbers and times.
//
// Common variations, such as a byte-order mark or CRLF line ends, do not affect the result. An ambiguous or oversized
// file gives an Error that names the line and the cause. DESIGN.md lists what is accepted, and the limits.
//
// Tables are streamed, so memory does not grow with their rows. Other files are read whole, up
// to a limit. Nothing here grows with the cluster.
package input

import (
	"fmt"
	"strings"

	"github.com/agnivade/levenshtein"
)

// Limits, far above real use. They bound the time and memory that a bad file can cost.
const (
	MaxFileBytes = 4 << 20 // of a YAML or environment file
	MaxRowBytes  = 1 << 20 // of one row of a table

	maxYAMLDepth       = 64      // nested lists and mappings
	maxYAMLValues      = 100_000 // with aliases expanded
	maxYAMLKeys        = 5_000   // of one mapping
	maxYAMLPath        = 1024    // bytes of a key's full path
	maxYAMLEmptyValues = 1_000   // empty values
	maxYAMLDelimiters  = 200_000 // line ends and punctuation
)

// Error is a fault in a file, with its position.
type Error struct {
	Path   string
	Line   int // 0 means the file as a whole
	Column int // 0 means the line as a whole
	Msg    string
}

func (e *Error) Error() string {
	switch {
	case e.Column > 0:
		return fmt.Sprintf("%s: [%d:%d] %s", e.Path, e.Line, e.Column, e.Msg)
	case e.Line > 0:
		return fmt.Sprintf("%s:%d: %s", e.Path, e.Line, e.Msg)
	}
	return fmt.Sprintf("%s: %s", e.Path, e.Msg)
}

func errorAt(path string, line int, format string, args ...any) *Error {
	return &Error{Path: path, Line: line, Msg: fmt.Sprintf(format, args...)}
}

// quote quotes a value for a message, shortened if it is long.
func quote(s string) string { return fmt.Sprintf("%q", shorten(s)) }

func shorten(s string) string {
	const maxLen = 80
	if len(s) > maxLen {
		return strings.ToValidUTF8(s[:maxLen], "") + "…"
	}
	return s
}

// Closest returns the candidate that name is probably a misspelling of, or "".
func Closest(name string, candidates []string) (closest string) {
	// Allow one edit for every three bytes, and at most two. best is the distance to beat.
	best := min(len(name)/3, 2) + 1
	for _, c := range candidates {
		if len(name) > len(c)+best {
			continue
		}
		if d := levenshtein.ComputeDistance(name, c); d < best {
			closest, best = c, d
		}
	}
	return closest
}
