//go:build linux && cgo

package cudahelper

import (
	"strings"
	"sync"
	"testing"
)

// TestOpenReportsLoaderError uses many goroutines so that the scheduler moves them between threads.
func TestOpenReportsLoaderError(t *testing.T) {
	if _, _, err := open(); err == nil || !strings.Contains(err.Error(), "cannot be loaded") {
		t.Skip("this host has NVIDIA's driver library")
	}
	var wg sync.WaitGroup
	for range 64 {
		wg.Go(func() {
			for range 200 {
				if _, _, err := open(); err == nil || !strings.Contains(err.Error(), "libcuda.so.1") {
					t.Errorf("got %v, want the loader's error about libcuda.so.1", err)
					return
				}
			}
		})
	}
	wg.Wait()
}
