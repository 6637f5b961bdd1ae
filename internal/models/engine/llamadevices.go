package engine

import (
	"cmp"
	"slices"
	"strconv"
	"strings"

	"github.com/gpupool/gpupool/internal/lazyregexp"
	"github.com/gpupool/gpupool/internal/site/program"
)

// A command of llama.cpp is written for the GPUs of its machine, but its engine sees only those that it uses. This file
// finds which those are, and renumbers them in the command. The rules follow common/arg.cpp, and
// llama_model_load_from_file_impl in src/llama.cpp.

// GPUSelection is what a command says about the GPUs that it runs on.
type GPUSelection struct {
	// Visible has the indexes or UUIDs in CUDA_VISIBLE_DEVICES or Docker's --gpus. It is nil for all GPUs.
	Visible []string
	// Used has the positions in Visible that the options use, ascending. It is nil if they leave that open.
	Used []int
	// Shares has the proportions of --tensor-split for Used, or is nil.
	Shares []float64
	// Named says that the options tell the GPUs apart, so that others of the same kind would not do.
	Named bool
	// All says that it needs every visible GPU, however small the model is.
	All bool
}

const visibleDevices = "CUDA_VISIBLE_DEVICES"

var cudaDevice = lazyregexp.New(`\bCUDA\d{1,2}\b`)

// namesDevices reports whether an option's value may have names such as CUDA1.
func (f flag) namesDevices() bool {
	return f.matches("-dev", "-devd", "-mmdev", "-ot", "-otd") || containsAny(f.name, "device", "override-tensor")
}

func deviceNumbers(text string) (numbers []int) {
	for _, name := range cudaDevice().FindAllString(text, -1) {
		numbers = append(numbers, int(parseCount(name[len("CUDA"):])))
	}
	return numbers
}

func splitList(text string) []string {
	return strings.FieldsFunc(text, func(r rune) bool { return strings.ContainsRune(`,/ "'`, r) })
}

// llamaSelection reads all of a GPUSelection but Visible.
func llamaSelection(f flags) (s GPUSelection) {
	for _, o := range f.options {
		if o.namesDevices() && !o.matches("-dev", "--device") {
			s.Used = append(s.Used, deviceNumbers(first(o.values))...)
		}
	}
	listed, mode := deviceNumbers(f.value("-dev", "--device")), f.value("-sm", "--split-mode")
	main := int(min(parseCount(f.value("-mg", "--main-gpu")), 64))
	split := splitList(f.value("-ts", "--tensor-split"))
	s.Named = len(s.Used)+len(listed)+main > 0 || len(slices.Compact(slices.Clone(split))) > 1

	shares := map[int]float64{}
	for i, text := range split {
		if share, _ := strconv.ParseFloat(text, 64); share > 0 && share < 1e9 && mode != "none" {
			if listed == nil {
				shares[i], s.Used = share, append(s.Used, i)
			} else if i < len(listed) { // The proportions refer to the list, as --main-gpu does.
				shares[listed[i]] = share
			}
		}
	}
	switch {
	case listed != nil:
		s.Used = append(s.Used, listed...)
	case mode == "none" || mode == "row" && len(shares) > 0:
		s.Used = append(s.Used, main)
	case len(shares) == 0: // It spreads over whichever GPUs it sees.
		return GPUSelection{All: s.Used != nil || mode == "row" || mode == "tensor", Named: s.Used != nil}
	}
	s.Used = slices.Compact(slices.Sorted(slices.Values(s.Used)))
	for i := 0; len(shares) > 0 && i < len(s.Used); i++ {
		s.Shares = append(s.Shares, shares[s.Used[i]])
	}
	return s
}

// visibleGPUs reads GPUSelection.Visible. engineEnv is the result of Unwrap.
func visibleGPUs(command, engineEnv []string) (visible []string) {
	if c := FindContainer(command); c != nil {
		gpus := c.run.value("--gpus")
		_, list, _ := strings.Cut(gpus, "device=")
		visible = splitList(cmp.Or(list, program.Getenv(engineEnv, "NVIDIA_VISIBLE_DEVICES")))
		for i := range min(parseCount(gpus), 64) {
			visible = append(visible, strconv.FormatInt(i, 10))
		}
		for _, o := range c.run.options {
			if id, ok := strings.CutPrefix(first(o.values), "nvidia.com/gpu="); ok {
				visible = append(visible, id)
			}
		}
		visible = slices.DeleteFunc(visible, func(id string) bool { return id == "all" || strings.Contains(id, "=") })
	}
	inner := splitList(program.Getenv(engineEnv, visibleDevices))
	for i, id := range inner {
		if n, err := strconv.Atoi(id); err == nil && n >= 0 && n < len(visible) {
			inner[i] = visible[n]
		}
	}
	if len(inner) > 0 {
		return inner
	}
	return append([]string(nil), visible...)
}

// WithoutGPUList removes a list of visible GPUs from a command or an environment. One that hides them all stays.
func WithoutGPUList(words []string) []string {
	return slices.DeleteFunc(slices.Clone(words), func(word string) bool {
		list, found := strings.CutPrefix(word, visibleDevices+"=")
		return found && list != "" && list != "-1"
	})
}

// renumberLlamaDevices rewrites a command for an engine that sees only the GPUs in GPUSelection.Used.
func renumberLlamaDevices(c *Command) {
	c.Args = WithoutGPUList(c.Args)
	f := withLlamaEnv(c.userFlags, slices.Concat(c.Env, c.userFlags.program))
	s := llamaSelection(f)
	position := func(n int) string { return strconv.Itoa(max(slices.Index(s.Used, n), 0)) }
	renumber := func(option, value string) string {
		switch o := (flag{name: strings.ReplaceAll(option, "_", "-")}); {
		case s.All:
		case o.namesDevices():
			return cudaDevice().ReplaceAllStringFunc(value, func(name string) string { return "CUDA" + position(deviceNumbers(name)[0]) })
		case f.has("-dev", "--device"):
		case o.matches("-mg", "--main-gpu") && parseCount(value) > 0:
			return position(int(parseCount(value)))
		case o.matches("-ts", "--tensor-split") && s.Used != nil:
			var kept []string
			for _, share := range s.Shares {
				kept = append(kept, strconv.FormatFloat(share, 'f', -1, 64))
			}
			return cmp.Or(strings.Join(kept, ","), "1")
		}
		return value
	}
	for _, v := range llamaVariables() {
		name := "LLAMA_ARG_" + v[0]
		if value := c.getenv(name); value != "" && renumber(v[1], value) != value {
			c.addEnv(name + "=" + renumber(v[1], value))
		}
		for i, word := range c.Args {
			if value, found := strings.CutPrefix(word, name+"="); found {
				c.Args[i] = name + "=" + renumber(v[1], value)
			}
		}
	}
	for i, word := range c.Args {
		if name, value, joined := strings.Cut(word, "="); isOption(word) && joined {
			c.Args[i] = name + "=" + renumber(name, value)
		} else if isOption(word) && i+1 < len(c.Args) {
			c.Args[i+1] = renumber(word, c.Args[i+1])
		}
	}
}
