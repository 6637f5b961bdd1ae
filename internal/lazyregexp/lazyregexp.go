// Package lazyregexp compiles package-level regular expressions on first use, to keep start-up fast. The binary is
// started for every CLI command and twice for each task. Each start runs all package initialisers, and most starts use
// none of the expressions.
package lazyregexp

import (
	"regexp"
	"sync"
)

// New returns a function that compiles pattern on its first call. That function panics if the pattern is invalid.
func New(pattern string) func() *regexp.Regexp {
	return sync.OnceValue(func() *regexp.Regexp { return regexp.MustCompile(pattern) })
}
