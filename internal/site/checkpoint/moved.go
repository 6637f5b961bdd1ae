// Package checkpoint forwards to packages cudahelper and hostmem. It goes once nothing imports it.
package checkpoint

import (
	"io"
	"io/fs"

	"github.com/gpupool/gpupool/internal/site/checkpoint/cudahelper"
	"github.com/gpupool/gpupool/internal/site/hostmem"
)

// Main is cudahelper.Main.
func Main(args []string, out, errs io.Writer) int { return cudahelper.Main(args, out, errs) }

// Room is hostmem.Available.
func Room(root fs.FS, pid int) (int64, string, error) { return hostmem.Available(root, pid) }

// Capacity is hostmem.Capacity.
func Capacity(root fs.FS, pid int) (int64, error) { return hostmem.Capacity(root, pid) }
