package engine

import (
	"cmp"
	"context"
	"slices"
	"strconv"

	"github.com/gpupool/gpupool/internal/models/modelfile"
	"github.com/gpupool/gpupool/internal/site/program"
)

// vLLM's default loader copies the weights on one thread, which leaves a fast disk idle. Its fast loaders do not, but
// they need buffers on the GPU. With several GPUs they also use NCCL, which is untested, so gpupool leaves them alone there.

// Values of vLLM's --load-format.
const (
	DefaultLoader   = "auto"
	InstantTensor   = "instanttensor"
	fastSafetensors = "fastsafetensors"
)

const (
	vllmLoaderFlag = "--load-f|ormat"

	// InstantTensor pins a chunk of 8 MiB for each read in flight, and has another on the GPU. Its default of 512 reads
	// takes 4 GiB of both (_determine_io_params in its _impl.py).
	ioDepthVariable, ioDepth = "INSTANTTENSOR_IO_DEPTH", 16
)

// FastLoader describes a fast loader of weights. The zero value is none.
type FastLoader struct {
	Name    string
	HostMiB int64 // pinned during a load
}

// FindFastLoader describes a loader as it runs in an engine with the given environment.
func FindFastLoader(name string, env []string) FastLoader {
	switch name {
	case InstantTensor:
		return FastLoader{name, bytesInFlight(env) >> 20}
	case fastSafetensors: // max_threads times bbuf_size_kb, in its parallel_loader.py
		return FastLoader{name, 16 * 16}
	}
	return FastLoader{}
}

// bytesInFlight is the size of InstantTensor's concurrent reads. It rounds a chunk up to whole pages, which have at most 64 KiB.
func bytesInFlight(env []string) int64 {
	const page = 64 << 10
	depth := cmp.Or(min(parseCount(program.Getenv(env, ioDepthVariable)), 1<<20), ioDepth)
	chunkBytes := cmp.Or(min(parseCount(program.Getenv(env, "INSTANTTENSOR_CHUNK_SIZE")), 1<<40), 8<<20)
	return depth * ((chunkBytes + page - 1) / page * page)
}

// GPUMiB estimates the GPU memory that a load takes beyond the default loader's: a buffer, and one tensor copied from it.
func (l FastLoader) GPUMiB(files modelfile.Info) int64 {
	switch l.Name {
	case InstantTensor: // This leaves one tensor to spare, since prepareVLLMLoader keeps the buffer to the largest.
		return max(2*files.LargestTensorMiB, l.HostMiB) + files.LargestTensorMiB
	case fastSafetensors: // VLLM_FASTSAFETENSORS_QUEUE_SIZE in vLLM's envs.py
		return files.LargestFileMiB + files.LargestTensorMiB
	}
	return 0
}

// BypassesPageCache reports whether the loader uses direct I/O, so that reading ahead would only occupy the disk.
func (l FastLoader) BypassesPageCache() bool { return l.Name == InstantTensor }

// hasTestedLoader reports whether sleeps and reloads are known to work with the loader of a command, whose options are o.
func hasTestedLoader(f flags, o Options) bool {
	return o.FastLoader.Name != "" || slices.Contains([]string{"", DefaultLoader, "safetensors"}, f.value(vllmLoaderFlag))
}

// prepareVLLMLoader bounds the memory of the user's fast loader, or replaces one that has failed.
func prepareVLLMLoader(c *Command) {
	loader := vllmOptions(c.userFlags, c.Env).FastLoader
	if loader.Name != "" && c.setup.DefaultLoader {
		c.Args = append(c.Args, "--load-format", DefaultLoader) // The last one counts.
		return
	}
	c.FastLoader = loader
	if loader.Name == InstantTensor {
		c.setEnvDefault(ioDepthVariable, strconv.Itoa(ioDepth))
		// By default it refuses a buffer above half of the free GPU memory, and chooses one of up to three times the largest
		// tensor. A smaller one is enlarged only to the largest tensor (_finalize_buffer_size in its _impl.py).
		c.setEnvDefault("INSTANTTENSOR_MAX_FREE_MEM_USAGE", "1")
		c.setEnvDefault("INSTANTTENSOR_BUFFER_SIZE", strconv.FormatInt(bytesInFlight(c.Env), 10))
	}
}

// tryVLLMLoader calls the extension in copyonce.py.
func tryVLLMLoader(ctx context.Context, c *Client, loader string) error {
	arguments := map[string]string{"loader": loader, "io_depth": strconv.Itoa(ioDepth)}
	return c.post(ctx, "/collective_rpc", map[string]any{"method": "gpupool_try_loader", "kwargs": arguments}, nil)
}
