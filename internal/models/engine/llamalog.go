package engine

import (
	"path/filepath"
	"strings"

	"github.com/gpupool/gpupool/internal/lazyregexp"
)

// Only llama.cpp's log says how many layers it has put on the GPUs. This file asks for those lines, and reads them.

// firstTracingBuild is the oldest build that is known to log its layers only at verbosity 4, "trace". In earlier builds 4
// is "debug", which logs every prompt.
const firstTracingBuild = 9222

var (
	// llamaBuild matches build_info of /props, and the name of a conda package's record.
	llamaBuild = lazyregexp.New(`^(?:b|llama\.cpp-)(\d+)-`)

	offloadedLayers   = lazyregexp.New(`offloaded (\d+)/(\d+) layers to GPU`)
	overflowingLayers = lazyregexp.New(`layers \( *[1-9]\d* overflowing\)`)
)

// askForLayers raises the verbosity of the builds that need it, unless the user has chosen one.
func askForLayers(c *Command) {
	const variable, formerVariable = "LLAMA_ARG_LOG_VERBOSITY", "LLAMA_LOG_VERBOSITY"
	if c.getenv(variable)+c.getenv(formerVariable) != "" || c.userFlags.has("-lv", "--verbosity", "--log-verbosity", "-v", "--verbose", "--log-verbose") {
		return
	}
	c.addEnv(variable + "=4") // Only builds after firstTracingBuild know this name.
	if llamaBuildOf(c) >= firstTracingBuild {
		c.addEnv(formerVariable + "=4")
	}
}

// llamaBuildOf returns the build number of a command's llama.cpp, or 0. conda-forge's builds all call themselves b1, so
// their package is asked first.
func llamaBuildOf(c *Command) int64 {
	version := c.setup.Version
	isOnHost := c.getenv("PATH") != "" // An engine in a container has the PATH of its image.
	if path := programPath(c.Args, c.Env); filepath.Base(path) == "llama-server" && isOnHost {
		if found, _ := filepath.Glob(filepath.Clean(path + "/../../conda-meta/llama.cpp-*.json")); len(found) == 1 { // A malformed pattern matches nothing.
			version = filepath.Base(found[0])
		}
	}
	if m := llamaBuild().FindStringSubmatch(version); m != nil {
		return parseCount(m[1])
	}
	return 0
}

// Layers counts the layers of a model, as its engine has logged them.
type Layers struct {
	OnGPU    int  `json:"on_gpu"`
	Total    int  `json:"total"`
	Overflow bool `json:"overflow,omitempty"` // --fit has left experts of some layers in OnGPU on the CPU

	fitted bool // --fit has ended
}

// Scan reads a line of llama.cpp's output. Only the first model counts, because a draft model follows it.
func (l *Layers) Scan(line string) {
	switch {
	case !l.fitted && strings.Contains(line, "fitting params to free memory took"):
		// Build 9222 also logs the loads with which --fit has tried other numbers of layers.
		*l = Layers{Overflow: l.Overflow, fitted: true}
	case !l.fitted && strings.Contains(line, "overflowing)"): // There is a line for each GPU, and only the last overflows to the CPU.
		l.Overflow = overflowingLayers().MatchString(line)
	case l.Total == 0:
		if m := offloadedLayers().FindStringSubmatch(line); m != nil {
			l.OnGPU, l.Total = int(parseCount(m[1])), int(parseCount(m[2]))
		}
	}
}
