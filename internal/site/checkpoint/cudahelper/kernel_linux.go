//go:build linux && cgo

package cudahelper

import (
	"cmp"
	_ "embed"
	"encoding/hex"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"os"
	"os/signal"
	"runtime"
	"strings"
	"syscall"

	"github.com/gpupool/gpupool/internal/site/checkpoint/protocol"
)

//go:embed kernel.ptx
var kernelPTX string

const (
	kernelWords  = protocol.KernelMiB << 18 // A MiB holds 2^18 words of 32 bits.
	blockThreads = 256
	attributeSMs = 16 // CU_DEVICE_ATTRIBUTE_MULTIPROCESSOR_COUNT
)

// computeCalls are the functions that run a kernel. Each tag is a symbol of libcuda.
type computeCalls struct {
	Init       func(flags uint32) result                                   `c:"cuInit"`
	Count      func(n *int32) result                                       `c:"cuDeviceGetCount"`
	UUID       func(u *uuid, device int32) result                          `c:"cuDeviceGetUuid_v2"`
	Attribute  func(value *int32, attribute uint32, device int32) result   `c:"cuDeviceGetAttribute"`
	Retain     func(context *uintptr, device int32) result                 `c:"cuDevicePrimaryCtxRetain"`
	SetCurrent func(context uintptr) result                                `c:"cuCtxSetCurrent"`
	Load       func(module *uintptr, image string) result                  `c:"cuModuleLoadData"`
	Function   func(function *uintptr, module uintptr, name string) result `c:"cuModuleGetFunction"`
	Alloc      func(address *uint64, bytes uint64) result                  `c:"cuMemAlloc_v2"`
	Free       func(address uint64) result                                 `c:"cuMemFree_v2"`
	Fill       func(address uint64, value uint32, words uint64) result     `c:"cuMemsetD32_v2"`
	Copy       func(to *uint32, from, bytes uint64) result                 `c:"cuMemcpyDtoH_v2"`

	Launch func(function uintptr, gridX, gridY, gridZ, blockX, blockY, blockZ, shared uint32, stream uintptr, params **uint64, extra uintptr) result `c:"cuLaunchKernel"`
}

// kernel is the state of the GPU self-test that gpupool doctor --run starts (see protocol.KernelFlag).
type kernel struct {
	cu       computeCalls
	result   protocol.KernelResult
	function uintptr
	buffer   uint64 // GPU address of kernelWords 32-bit words
}

// runKernels runs the test kernel once, and again on each SIGUSR1, and prints each result as JSON. If trialMiB is not
// 0, it first tries to allocate that much, to test the memory cap. It returns only after an error.
func runKernels(trialMiB uint64, out io.Writer) error {
	runtime.LockOSThread() // A CUDA context is current on one thread.
	rerun := make(chan os.Signal, 1)
	signal.Notify(rerun, syscall.SIGUSR1)
	k := &kernel{}
	if err := bindLibrary(&k.cu); err != nil {
		return err
	}
	if err := k.setUp(trialMiB); err != nil {
		return err
	}
	for {
		if err := k.run(); err != nil {
			return err
		}
		_ = json.NewEncoder(out).Encode(k.result) // If this fails, the reader times out.
		<-rerun
	}
}

// check returns an error for the first failed result. All the calls have already run, as its arguments, so none of them
// may depend on the output of an earlier one.
func check(action string, results ...result) error {
	if r := cmp.Or(results...); r != success {
		return fmt.Errorf("cannot %s: %s", action, r)
	}
	return nil
}

// setUp compiles the kernel and allocates its buffer. It fails before creating a CUDA context unless the only visible
// device is the one granted to the task.
func (k *kernel) setUp(trialMiB uint64) error {
	var count int32
	var id uuid
	if err := check("initialize CUDA", k.cu.Init(0), k.cu.Count(&count), k.cu.UUID(&id, 0), k.cu.Attribute(&k.result.SMs, attributeSMs, 0)); err != nil {
		return err
	}
	if count != 1 {
		return fmt.Errorf("CUDA sees %d GPUs, and the task was granted 1", count)
	}
	if !strings.HasSuffix(strings.ReplaceAll(os.Getenv("GPUPOOL_GPU_UUIDS"), "-", ""), hex.EncodeToString(id[:])) {
		return errors.New("CUDA's device is not the one that the task was granted")
	}
	var primary, module uintptr
	if err := check("create a context", k.cu.Retain(&primary, 0)); err != nil {
		return err
	}
	if err := check("compile the kernel", k.cu.SetCurrent(primary), k.cu.Load(&module, kernelPTX)); err != nil {
		return err
	}
	// Test the memory cap: it works if the trial allocation runs out of memory. Other errors are ignored, because a size
	// of 0 means no trial, and real failures recur below.
	switch k.cu.Alloc(&k.buffer, trialMiB<<20) {
	case success:
		k.cu.Free(k.buffer)
	case outOfMemory:
		k.result.Capped = true
	}
	if err := check("allocate memory", k.cu.Alloc(&k.buffer, 4*kernelWords)); err != nil {
		return err
	}
	return check("prepare the kernel", k.cu.Fill(k.buffer, 0, kernelWords), k.cu.Function(&k.function, module, "add_index"))
}

// run launches the kernel, and checks every word of the buffer. The values accumulate over all runs, so this detects
// memory that was lost between runs.
func (k *kernel) run() error {
	k.result.Runs++
	launched := k.cu.Launch(k.function,
		kernelWords/blockThreads, 1, 1, // grid: one thread for each word
		blockThreads, 1, 1, // block
		0, 0, // no shared memory, default stream
		new(&k.buffer), 0) // The buffer is the kernel's only parameter.
	if err := check("launch the kernel", launched); err != nil {
		return err
	}
	const chunkWords = 1 << 20
	chunk := make([]uint32, chunkWords)
	for first := uint32(0); first < kernelWords; first += chunkWords {
		// The copy waits for the kernel to finish.
		if err := check("read the result", k.cu.Copy(&chunk[0], k.buffer+4*uint64(first), 4*chunkWords)); err != nil {
			return err
		}
		for i, got := range chunk {
			// Each run adds a word's index to its value.
			if want := k.result.Runs * (first + uint32(i)); got != want {
				return fmt.Errorf("wrong result in GPU memory: expected %d, got %d", want, got)
			}
		}
	}
	return nil
}
