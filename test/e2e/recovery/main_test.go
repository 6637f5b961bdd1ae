// Package recovery tests what survives a failure: crashes, backups, failovers on Redis, and the procedures of
// docs/operations.md.
package recovery

import (
	"log"
	"os"
	"testing"

	"github.com/gpupool/gpupool/test/harness"
)

func TestMain(m *testing.M) {
	if len(os.Args) == 3 && os.Args[1] == engineArgument {
		log.Fatal(serveEngine(os.Args[2]))
	}
	harness.Main(m)
}
