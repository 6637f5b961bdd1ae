package engine

import (
	"cmp"
	"crypto/sha256"
	"fmt"
	"slices"
	"strings"

	"github.com/gpupool/gpupool/internal/core/work"
	"github.com/gpupool/gpupool/internal/lazyregexp"
	"github.com/gpupool/gpupool/internal/site/proc"
	"github.com/gpupool/gpupool/internal/site/program"
)

// This file writes the docker run command of an engine. container.go reads the user's.

var (
	// outlivingOption matches the options with which a container would outlive its command, or need a terminal.
	outlivingOption = lazyregexp.New(`^(-[ditqP]+|--(rm|detach|interactive|tty|restart|sig-proxy))([= ]|$)`)

	// assignedOption matches what gpupool assigns to a known engine. A fixed name would clash between its replicas.
	assignedOption = lazyregexp.New(`^(-p|--publish(-all)?|--name|--replace|--cidfile) `)

	// gpuOption matches the options that select GPUs. An empty list, which hides them all, is left alone.
	gpuOption = lazyregexp.New(`^(--gpus |--device nvidia.com/gpu|(-e|--env) (CUDA|NVIDIA)_VISIBLE_DEVICES($|=[^-]))`)

	// forwardedVariable matches the variables that gpupool sets for every container, or for its engine.
	forwardedVariable = lazyregexp.New(`^(GPUPOOL_(PART|WORKER|GPU_UUIDS|GUESSES)|LLAMA_ARG_\w+|VLLM_NO_USAGE_STATS)=`)

	// officialImage matches the images whose entry point is their engine's server.
	officialImage = lazyregexp.New(`vllm-openai|llama\.cpp:server`)
)

// prepare is Prepare for a container. It ties the container to its worker and its GPUs, and prepares the engine inside.
func (c *Container) prepare(k Kind, outer Command, s Setup) (Command, error) {
	forwarded := slices.DeleteFunc(slices.Clone(outer.Env), func(entry string) bool { return !forwardedVariable().MatchString(entry) })
	given := slices.Concat(forwarded, c.env(outer.Env))
	inner := Command{Args: c.args, Env: given, Dir: outer.Dir, Files: outer.Files, Toolchain: outer.Toolchain}
	options := c.commonOptions(k, outer.Env, s)
	if k.IsKnown() {
		command, implied, launcher := c.engineCommand(k)
		options = append(options, "--sig-proxy=false") // The engine finishes its requests after the SIGTERM of a preemption.
		host := "127.0.0.1"
		if c.run.value("--net|work") != "host" {
			host = "0.0.0.0"
			options = append(options, "-p", "127.0.0.1:$PORT:$PORT")
		}
		_, tag, _ := strings.Cut(c.Image, ":v")
		s.Version = cmp.Or(s.Version, tag)
		if c.run.has("--env-file") { // It may set MAX_JOBS, which -e would override.
			s.HostFreeMiB = 0
		}
		if k.DiskCache(outer.Args, outer.Env) == "" { // No directory can be made in a volume.
			s.DiskCacheName = ""
		}
		inner.Args = withAddress(command, host)
		if err := k.prepareEngine(&inner, s); err != nil {
			return outer, err
		}
		inner.DiskCache = c.hostDirectory(inner.DiskCache)
		inner.Args = append(launcher, inner.Args[implied:]...)
		options = append(options, c.storageOptions(inner, outer.getenv("HOME"))...)
	} else {
		inner.Env = append(inner.Env, "API_KEY="+s.Key, "LLAMA_API_KEY="+s.Key, "VLLM_API_KEY="+s.Key)
		inner.disableUsageStats()
		if len(inner.Files) > 0 {
			options = append(options, "-v", inner.Dir+":"+inner.Dir+":ro,z")
		}
	}
	added := inner.Env[len(given):]
	for _, entry := range slices.Concat(forwarded, added) { // By name, so that ps does not show the key.
		name, _, _ := strings.Cut(entry, "=")
		options = append(options, "-e", name)
	}
	inner.Env = slices.Concat(outer.Env, added)
	inner.Args = slices.Concat(c.Client(k), options, []string{c.Image}, inner.Args)
	return inner, nil
}

// commonOptions returns "run" with the user's options, and with those that every container gets.
func (c *Container) commonOptions(k Kind, env []string, s Setup) []string {
	options := []string{"run", "--rm", "--label", s.Label}
	if worker := program.Getenv(env, proc.WorkerVariable); worker != "" {
		options = append(options, "--label", proc.WorkerVariable+"="+worker, "--tmpfs", proc.WorkerMount+worker)
	}
	// One option must publish the assigned port. If none of the user's does, the first fixed one is made to.
	publishesPort := slices.ContainsFunc(c.run.options, func(o flag) bool { return slices.ContainsFunc(o.values, mentionsPort) })
	for _, o := range c.run.options {
		text := o.name + " " + first(o.values)
		if outlivingOption().MatchString(text) || gpuOption().MatchString(text) || k.IsKnown() && assignedOption().MatchString(text) {
			continue
		}
		if o.matches("-p", "--publish") && !publishesPort { // as in -p 8000:8000
			o.values = []string{"127.0.0.1:$PORT:" + text[strings.LastIndexAny(text, ": ")+1:]}
			publishesPort = true
		}
		options = append(append(options, o.name), o.values...)
	}

	gpus := program.Getenv(env, program.UUIDsVariable)
	if gpus == "" && c.run.has("--gpus") { // It gets no GPU, but may be linked with the driver's library.
		return append(options, "--gpus", "all", "-e", "CUDA_VISIBLE_DEVICES=")
	}
	if gpus == "" || s.FakeGPU {
		return options
	}
	// Ask for the GPUs in the way that the user did, which is known to work on this host.
	if c.run.has("--gpus") && !strings.Contains(fmt.Sprint(c.CLI), "podman") {
		options = append(options, "--gpus", `"device=`+gpus+`"`) // The value is a line of CSV.
	} else if containsAny(fmt.Sprint(c.run.options), "--gpus", "nvidia.com/gpu") {
		for id := range strings.SplitSeq(gpus, ",") {
			options = append(options, "--device", "nvidia.com/gpu="+id)
		}
	}
	// These containers may see every GPU, or get a stale list from a file.
	// Others do without the variable, in which old releases of vLLM refuse UUIDs.
	if !k.IsKnown() || c.run.has("--privileged", "--device", "--env-file") || k.SplitsLayers && strings.Contains(gpus, ",") { // It also orders them.
		options = append(options, "-e", "CUDA_VISIBLE_DEVICES="+gpus)
	}
	return append(options, "-e", "NVIDIA_VISIBLE_DEVICES="+gpus)
}

func mentionsPort(word string) bool { return strings.Contains(word, "PORT") }

// storageOptions gives a known engine its files, shared memory, and caches that outlive the container.
func (c *Container) storageOptions(inner Command, home string) (options []string) {
	if len(inner.Files) > 0 || inner.DiskCache != "" {
		options = append(options, "-v", inner.Dir+":"+inner.Dir+":ro,z")
	}
	for _, a := range inner.setup.LoRA.All {
		options = append(options, "-v", a.Path+":"+a.Path+":ro")
	}
	// NCCL fails with Docker's default of 64 MiB. The size is only a limit.
	if !c.run.has("--ipc") && (inner.OffloadMiB > 0 || !c.run.has("--shm-size")) {
		options = append(options, "--shm-size", fmt.Sprint(16<<10+2*inner.OffloadMiB, "m"))
	}
	// Compiled kernels are code, so each user and image has its own volumes.
	for _, dir := range []string{"/root/.cache", "/root/.triton", "/root/.nv"} {
		if c.translate(dir, inContainer) == "" {
			options = append(options, "-v", fmt.Sprintf("gpupool-cache-%.6x:%s", sha256.Sum256([]byte(home+c.Image+dir)), dir))
		}
	}
	return options
}

// DockerRun returns the command that runs an engine's command in an image. variables are passed on by their names.
func (k Kind) DockerRun(c work.Container, dir string, variables, command []string) []string {
	run := []string{"docker", "run", "--gpus", "all", "-p", "127.0.0.1:$PORT:$PORT", "-e", "PORT"}
	if c.Network == "host" || !k.IsKnown() { // An unknown engine listens on 127.0.0.1, which cannot be published.
		run = append(run, "--network", "host")
	}
	if dir != "" {
		run = append(run, "-w", dir)
	}
	for _, v := range c.Volumes {
		run = append(run, "--mount", fmt.Sprintf("type=bind,src=%s,dst=%s,readonly=%t", v.Source, v.Target, v.ReadOnly))
	}
	for _, entry := range variables {
		name, _, _ := strings.Cut(entry, "=")
		run = append(run, "-e", name)
	}
	if n := len(k.entrypoint); officialImage().MatchString(c.Image) && first(command) == k.Program && len(command) >= n {
		return slices.Concat(run, []string{c.Image}, command[n:])
	}
	return slices.Concat(run, []string{"--entrypoint", first(command), c.Image}, command[min(1, len(command)):])
}
