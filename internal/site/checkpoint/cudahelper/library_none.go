//go:build !linux || !cgo

package cudahelper

import "io"

func runKernels(uint64, io.Writer) error {
	_, _, err := open()
	return err
}

// open always fails in this build.
func open() (*library, cudaVersion, error) {
	return nil, 0, refuse("this gpupool cannot load NVIDIA's driver library: that needs Linux and a build with cgo (CGO_ENABLED=1); " +
		"elastic.gpu_checkpoint can name NVIDIA's cuda-checkpoint instead")
}

func usedMemory(int, []string) (mib int64, isExact bool) { return -1, false }
