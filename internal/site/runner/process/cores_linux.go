package process

import (
	"os"

	"golang.org/x/sys/unix"

	"github.com/gpupool/gpupool/internal/site/shim/protocol"
)

// allowedCores returns the cores that this process may run on.
func allowedCores() (cores protocol.Cores) {
	var set unix.CPUSet
	if unix.SchedGetaffinity(os.Getpid(), &set) != nil {
		return nil
	}
	for core := 0; len(cores) < set.Count(); core++ {
		if set.IsSet(core) {
			cores = append(cores, core)
		}
	}
	return cores
}
