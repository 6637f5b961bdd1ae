package modeladvice

import (
	"fmt"
	"slices"
	"strings"

	"github.com/gpupool/gpupool/internal/models/cost"
	"github.com/gpupool/gpupool/internal/models/engine"
	"github.com/gpupool/gpupool/internal/models/resolve"
)

// flagWarnings lists likely problems caused by the user's engine flags.
func flagWarnings(rm *resolve.Model, dev resolve.Device, size cost.Footprint) (all []string) {
	m, usable := rm.Scheduling.Memory, cost.Usable(dev.SliceMiB)
	if rm.Files.FatalErr() != nil || rm.UnreadyReason != "" {
		all = append(all, rm.Files.Err.Error())
	}
	if rm.EngineKind.SplitsLayers {
		return append(all, spreadWarnings(rm)...)
	}
	if why := rm.ExplainTooLarge(dev, dev.SliceMiB, "the most it can get is "+dev.String()); why != "" {
		all = append(all, "by its files it does not fit: "+why)
	} else if have := int64(m.UserGPUMemoryFraction * float64(dev.SliceMiB)); have > 0 && m.UserKVMiB == 0 {
		if why := rm.ExplainTooLarge(dev, have, fmt.Sprintf("its memory flag (%g) allows %s", m.UserGPUMemoryFraction, cost.GiB(have))); why != "" {
			all = append(all, "it will not start: "+why)
		}
	}

	if limit := rm.Learned.ContextLimit; limit > 0 {
		all = append(all, fmt.Sprintf("its context is cut to %d tokens, because the KV cache that its engine asked for does not fit. "+
			"After you have freed or added GPU memory, run gpupool models restart %s", limit, rm.Name))
	} else if o, full := rm.Options, rm.Files.ContextTokens; o.ContextTokens < full && rm.EngineKind.ChoseContext(rm.Launching.Env, o) {
		cut := fmt.Sprintf("its context is cut to %d of the %d tokens that it supports", o.ContextTokens, full)
		if o.AutoContext {
			cut = fmt.Sprintf("its engine may cut its context below the %d tokens that it supports", full)
		}
		all = append(all, fmt.Sprintf("%s, for lack of GPU memory. For more, %s", cut, rm.AdviseOnContext(dev)))
	}
	if rm.Options.KVMiB > 0 && m.UserKVMiB < rm.Sizing().LeastKVMiB() {
		all = append(all, fmt.Sprintf("it will not start: its command gives it %s of KV cache, and one request of %d tokens needs %s",
			cost.GiB(m.UserKVMiB), m.ContextTokens, cost.GiB(m.FullContextKVMiB())))
	}
	if why := WhyNoRoomFor(rm, rm.Options.FastLoader, size); why != "" {
		all = append(all, why+": it may run out of memory, or make a neighbour do so. Give it a larger cache, or use the default loader")
	}

	taken := max(size.AwakeMiB, int64(m.UserGPUMemoryFraction*float64(dev.SliceMiB)))
	hasMemoryFlag := m.UserGPUMemoryFraction > 0 || m.UserKVMiB > 0
	if hasMemoryFlag && usable > 0 && taken > usable*3/4 {
		sleepers := max(usable-taken, 0) / cost.AsleepOverheadMiB
		all = append(all, fmt.Sprintf("its own memory flag takes %s of %s, which leaves room for %d sleeping models; "+
			"others on its GPU are stopped and start cold. Leave the flag out to let gpupool size it",
			cost.GiB(taken), cost.GiB(dev.SliceMiB), sleepers))
	}

	if !rm.EngineKind.IsKnown() {
		all = append(all, engine.Unsupported(rm.Launching.Command, rm.Launching.Dir)...)
	}
	// The engine was not recognized, but its command mentions one, as in sh -c "vllm serve ...".
	if name := engine.ImageKind(strings.Join(rm.Launching.Command, " ")); !rm.EngineKind.IsKnown() && name != "" && rm.Stored.Engine == "" {
		all = append(all, "as engine \"command\" it cannot be sized or put to sleep: give models set the engine's command itself, "+
			"or its docker run line, with --engine "+name+" if the image's entry point passes options on to that")
	}
	return all
}

// spreadWarnings is flagWarnings for an engine that splits layers.
func spreadWarnings(rm *resolve.Model) (all []string) {
	if rm.Spread.Missing {
		all = append(all, "its command names a GPU that this server lacks, so gpupool chooses its GPUs")
	}
	m, n := rm.Scheduling.Memory, int64(max(rm.Scheduling.Memory.Devices, 1))
	needMiB, haveMiB := m.ResidentMiB+n*(m.UserKVMiB+m.FitMarginMiB), n*rm.Device.SliceMiB
	if m.ResidentMiB == 0 || haveMiB == 0 || needMiB <= haveMiB {
		return all
	}
	outcome := "the rest will run on the CPU, which is much slower"
	if m.FitMarginMiB == 0 {
		outcome = "it may not start; without -ngl, -ts, -ot and --n-cpu-moe, llama.cpp runs the rest on the CPU"
	}
	if rm.Stored.GPUs != "" {
		outcome += ". Without --gpus it gets as many GPUs as it needs"
	}
	return append(all, "by its files it does not fit: it needs "+cost.GiB(needMiB)+", and its GPUs have "+cost.GiB(haveMiB)+" free, so "+outcome)
}

// clientFlagWarnings finds the options of a command that were meant for its former clients.
func clientFlagWarnings(rm *resolve.Model, all []*resolve.Model) (warnings []string) {
	advise := func(inFile, flags string) string {
		if rm.Stored.FromConfig {
			return inFile + " in the configuration file"
		}
		return "run gpupool models set " + quoteName(rm.Name) + flags
	}
	if option := rm.EngineKind.OwnKeyOption(rm.Launching.Command); option != "" {
		warnings = append(warnings, "with its own --api-key, its engine refuses the requests that gpupool forwards: "+
			advise("remove that flag", " --unset "+strings.TrimLeft(option, "-"))+
			", and give its clients keys from gpupool tokens create --role inference")
	}
	unknown := slices.DeleteFunc(rm.EngineKind.ServedNames(rm.Launching.Command), func(name string) bool {
		hasName := func(m *resolve.Model) bool { return m.Name == name || slices.Contains(m.Aliases, name) }
		return name == rm.UpstreamName || slices.ContainsFunc(all, hasName) // The advice would take another model's alias.
	})
	if len(unknown) > 0 {
		var flags strings.Builder
		for _, alias := range slices.Concat(rm.Aliases, unknown) { // The flags replace the list.
			flags.WriteString(" --alias " + quoteName(alias))
		}
		warnings = append(warnings, fmt.Sprintf("clients that ask for its --served-model-name (%s) get 404. If they should reach it, %s",
			strings.Join(unknown, ", "), advise("add that to its aliases", flags.String())))
	}
	return warnings
}

// quoteName makes a model's name one word of a shell.
func quoteName(name string) string {
	if !strings.ContainsAny(name, " \t'\"\\`$&|;<>()*?[]{}#~!") {
		return name
	}
	return "'" + strings.ReplaceAll(name, "'", `'\''`) + "'"
}

// kindWarnings is for an embedder or a reranker that an earlier release has stored. It keeps serving.
func kindWarnings(rm *resolve.Model) (all []string) {
	switch {
	case rm.GuessesPooling():
		all = append(all, "its GGUF names no pooling type, so its embeddings are those of the last token. "+
			"Add the flag --pooling last to its command, or --pooling mean or --pooling cls if its model card says so")
	case rm.LacksPooling(rm.Files.Info):
		all = append(all, engine.PoolingAdvice)
	}
	if rm.LacksScoreTemplate() {
		all = append(all, engine.ErrNoScoreTemplate.Error())
	}
	return all
}
