//go:build !cgo || !linux

package nvmlhelper

import (
	"fmt"
	"os"
)

// Main is the helper, which this program cannot be.
func Main(string) int {
	fmt.Fprintln(os.Stderr, errNotBuilt)
	return 2
}
