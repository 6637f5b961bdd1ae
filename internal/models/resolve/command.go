package resolve

import (
	"cmp"
	"fmt"
	"slices"
	"strings"

	"github.com/gpupool/gpupool/client/apitype"
	"github.com/gpupool/gpupool/internal/core/work"
	"github.com/gpupool/gpupool/internal/models/engine"
)

// parseCommand determines a model's engine, how that is started, and the class of its workers.
func (rm *Model) parseCommand(s *Server) (err error) {
	def, l := &rm.Stored, &rm.Launching
	rm.Engine = cmp.Or(def.Engine, engine.Detect(def.Command))
	if def.IsLiteral() {
		rm.Engine = cmp.Or(def.Engine, "command")
	}
	if rm.EngineKind, err = engine.Find(rm.Engine); err != nil {
		return work.Invalidf("%s", err)
	}
	l.Kind, l.Command, l.Env, l.Dir = rm.Engine, def.Command, def.Env, def.Dir
	if def.FP8 {
		if l.Command, err = rm.EngineKind.WithFP8(def.Command); err != nil {
			return Invalid(def.Name, err)
		}
	}
	container, err := rm.chooseContainer(s)
	if err != nil {
		return err
	}

	rm.Options = rm.EngineKind.Options(l.Command, def.Env)
	rm.Media, rm.OwnAdapters = rm.Options.Media, rm.Options.StaticAdapters
	// Raise the engine's number of concurrent requests (slots) to def.Parallel, unless its context would be divided
	// among them.
	if def.Parallel > rm.Options.MaxConcurrency && rm.EngineKind.SlotsEnv != nil && !rm.Options.SplitContext {
		l.Env = append(rm.EngineKind.SlotsEnv(def.Parallel), def.Env...)
	}

	request, err := rm.parseRequest(s)
	if err != nil {
		return err
	}
	rm.Scheduling.Workers = Class{
		Pool:     cmp.Or(def.Pool, s.DefaultPool),
		Image:    container.Image,
		Volumes:  container.Volumes,
		Request:  request,
		User:     def.User,
		Network:  container.Network,
		Template: s.PodTemplateDigest,
	}
	rm.shareWorkers(s)
	return nil
}

// chooseContainer returns the container of a model's workers. With Docker, the command gets the image instead.
func (rm *Model) chooseContainer(s *Server) (work.Container, error) {
	def, l := &rm.Stored, &rm.Launching
	container := work.Container{Image: def.Image, Network: def.Network}
	for _, text := range def.Volumes {
		volume, _ := work.ParseVolume(text) // CheckForm has parsed it.
		container.Volumes = append(container.Volumes, volume)
	}
	if err := container.Validate(); err != nil {
		return container, err
	}
	if def.Image != "" && s.ImagesUseDocker && !s.Remote { // The worker then stays on the host.
		if def.Network == "none" {
			return container, work.Invalidf("model %s: Docker cannot publish the port of a container without a network: leave out --network", def.Name)
		}
		l.Command = rm.EngineKind.DockerRun(container, def.Dir, slices.Concat(def.Env, def.Secrets), l.Command)
		l.Dir, container = "", work.Container{}
	}

	call, _ := engine.ScriptCall(l.Command)
	rm.IsWrapped = !def.IsLiteral() && (call != "" || engine.FindContainer(l.Command) != nil)
	return container, nil
}

// parseRequest parses a model's GPU request as for a task. It defaults to the number of GPUs that its command uses.
func (rm *Model) parseRequest(s *Server) (work.Request, error) {
	def := &rm.Stored
	task, err := apitype.TaskSpec{GPUs: cmp.Or(def.GPUs, fmt.Sprint(max(rm.Options.Devices, 1))), Command: def.Command, Env: def.Env}.Work()
	if err != nil {
		return work.Request{}, err
	}
	if len(task.Request.Models) > 0 {
		task.Request.Models = work.KindsOf(def.GPUs, s.Kinds(cmp.Or(def.Pool, s.DefaultPool)))
	}
	task.Request.NodeSet = work.FormatSelector(def.NodeSelector)
	return task.Request, nil
}

// hasFixedName reports whether the model's stop command, or the name of its container, would also match a second engine.
// An operator who asks for replicas has presumably seen to that.
func (rm *Model) hasFixedName() bool {
	names := strings.Join(rm.StopCommand, " ")
	_, command := engine.ScriptCall(rm.Launching.Command)
	if _, rest, found := strings.Cut(strings.Join(command, " "), " --name"); found && engine.FindContainer(command) != nil {
		if rm.EngineKind.IsKnown() && rm.IsWrapped { // Its worker leaves the name out.
			return false
		}
		names, _, _ = strings.Cut(strings.TrimSpace(rest), " ")
	} else if rm.MaxCopies() > 1 {
		return false
	}
	return names != "" && !strings.Contains(names, "PORT") && !strings.Contains(names, "PID")
}
