package engine

import (
	"cmp"
	"slices"
	"strconv"
	"strings"

	"github.com/gpupool/gpupool/internal/site/program"
)

// Command is how an engine is started.
type Command struct {
	Args []string
	Env  []string // KEY=VALUE; the last one counts
	Dir  string   // a directory of its own, which only its user and its container can reach

	// Set by Prepare.
	Files         map[string]string // to be written to Dir
	AuthCheckPath string            // path that must refuse a request without the key, or the engine is not safe to run
	Optional      []string          // options and adapter paths that gpupool added, and that the engine can start without

	// OffloadMiB is how much of Setup.OffloadMiB the engine was given. It excludes Options.HostKVMiB.
	OffloadMiB int64

	// DiskCache is a directory that must be made for it on the host, or "". A relative one begins at its working directory.
	// DiskCacheTarget is that directory as the engine sees it.
	DiskCache, DiskCacheTarget string

	SizesItself bool       // it chooses its KV cache, although Memory.KVMiB is set
	FastLoader  FastLoader // the one that it runs with

	Kernels   Kernels // those that gpupool gave it
	Toolchain string  // changes if a CUDA toolkit appears or the engine is upgraded

	installed  string   // the version of vLLM beside its program, or ""
	engineArgs []string // Args without any container or script around the engine
	userFlags  flags    // as the user gave them
	setup      Setup
}

func (c *Command) getenv(name string) string { return program.Getenv(c.Env, name) }

func (c *Command) addEnv(entries ...string) { c.Env = append(c.Env, entries...) }

// Setup is what gpupool wants of an engine beyond the user's command. The user's own options always win.
type Setup struct {
	Key    string
	Memory Memory
	LoRA   LoRA

	// OffloadMiB is host memory, for all its GPUs together, in which the engine may keep its KV cache across sleeps.
	OffloadMiB int64

	// Version is Abilities.Version from an earlier start of the same program, or "". Without it, the version is
	// known only if the installed package can be found.
	Version string

	// FakeGPU says that the engine runs on a CPU and is paused by a signal, so it needs no options for a GPU.
	FakeGPU bool

	// NoSleep leaves out the options for sleeping and offloading.
	NoSleep bool

	// CopyOnce allows sleeps that copy only what has changed; see copyonce.go.
	CopyOnce bool

	// DefaultLoader replaces Options.FastLoader, which has failed. It is the one exception to the rule above.
	DefaultLoader bool

	// MaxSequences is the most concurrent requests that an earlier start said its KV cache allows, or 0.
	MaxSequences int

	// DiskCacheName names its directory below the user's --cache-disk. With "", that is left as it is.
	DiskCacheName string

	// Label is KEY=VALUE, by which the engine's container is found.
	Label string

	// RejectedOptions lists entries of Command.Optional that an earlier start rejected.
	RejectedOptions []string

	// Kernels replace the engine's choice. If they are zero, Prepare takes them from Fallbacks.
	Kernels   Kernels
	Fallbacks Fallbacks

	// ContextLimit replaces a context length that the user left to gpupool, unless it is 0.
	ContextLimit int

	// HostFreeMiB is the host memory that its compilers may take; 0 means unknown.
	HostFreeMiB int64
}

// Memory is an engine's share of each of its devices. Zero values mean unknown.
type Memory struct {
	BudgetMiB int64 // all that it may hold
	KVMiB     int64
	KVTokens  int
	StateKiB  int64 // see cost.Model
	WholeGPU  bool  // the budget is all that engines may use
	SliceMiB  int64 // the worker's part, if it shares the device with other tasks

	TotalMiB int64 // of the GPU or MIG instance
	FreeMiB  int64
}

// cudaContextMiB is the GPU memory of a CUDA context. An engine allocates it before measuring free memory, so the
// engine's own budget does not include it.
const cudaContextMiB = 640

// Prepare extends a user's command so that the engine requires the key, keeps to its memory, and can sleep and serve
// adapters where its kind can.
func (k Kind) Prepare(c Command, s Setup) (Command, error) {
	if k.tritonBackend != "" {
		c.Toolchain = toolchainOf(&c, s.Memory.TotalMiB)
		s.Kernels = cmp.Or(s.Kernels, s.Fallbacks.kernelsFor(c.Toolchain, s.Version))
	}
	if container := FindContainer(c.Args); container != nil && container.Image != "" {
		return container.prepare(k, c, s)
	}
	c.Args, c.Env = slices.Clone(c.Args), slices.Clone(c.Env)
	c.extendPath()
	c.installed = installedVLLM(&c)
	err := k.prepareEngine(&c, s)
	return c, err
}

func (k Kind) prepareEngine(c *Command, s Setup) error {
	c.userFlags = parseFlags(slices.Clone(c.Args), k.isProgram)
	c.setup = s
	c.dropRejectedGuessedOptions() // Remove generated options that an earlier start rejected.
	if s.ContextLimit > 0 && k.ContextOption != "" {
		c.Args = append(withoutOptions(c.Args, k.ContextOption), k.ContextOption, strconv.Itoa(s.ContextLimit))
	}
	if k.SharedContext {
		useOwnDiskCache(c, s.DiskCacheName)
	}
	err := k.prepare(c, s)
	c.engineArgs = c.Args
	return err
}

// HasSleepOptions reports whether Prepare added what Setup.NoSleep leaves out.
func (c *Command) HasSleepOptions() bool {
	return slices.Contains(c.Optional, "--enable-sleep-mode") || slices.Contains(c.Optional, "--enable-memory-saver")
}

// add appends an option, unless the user gave it. A "|" in spelling marks the shortest accepted abbreviation; see
// flag.matches.
func (c *Command) add(spelling string, values ...string) {
	if !c.userFlags.has(spelling) {
		c.Args = append(append(c.Args, strings.ReplaceAll(spelling, "|", "")), values...)
	}
}

// addOptional is add for an option that some versions or builds reject. It reports whether it added the option.
func (c *Command) addOptional(spelling string, values ...string) bool {
	name := strings.ReplaceAll(spelling, "|", "")
	if c.userFlags.has(spelling) || slices.Contains(c.setup.RejectedOptions, name) {
		return false
	}
	c.add(spelling, values...)
	c.Optional = append(c.Optional, name)
	return true
}

// setEnvDefault sets a variable, unless the user did.
func (c *Command) setEnvDefault(name, value string) {
	c.addEnv(name + "=" + cmp.Or(c.getenv(name), value))
}

// formatShare writes part/whole as a fraction that the engines accept: rounded down to three decimals, and clamped to
// the range 0.001 to 0.98.
func formatShare(part, whole int64) string {
	return strconv.FormatFloat(float64(min(max(part*1000/whole, 1), 980))/1000, 'f', -1, 64)
}
