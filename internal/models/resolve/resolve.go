// Package resolve derives a model from its definition, the facts of its files, what was learned and the hardware. The
// result has a part for the gateway, one for the scheduler and one for the workers, and each gets its part as it is. The
// server, the simulator and lab plan all call Resolve, which is pure.
package resolve

import (
	"cmp"
	"errors"

	"github.com/gpupool/gpupool/internal/core/gpu"
	"github.com/gpupool/gpupool/internal/core/work"
	"github.com/gpupool/gpupool/internal/models/catalog"
	"github.com/gpupool/gpupool/internal/models/engine"
	"github.com/gpupool/gpupool/internal/models/hub"
	"github.com/gpupool/gpupool/internal/models/revision"
	"github.com/gpupool/gpupool/internal/models/sizing"
	"github.com/gpupool/gpupool/internal/models/worker/protocol"
	"github.com/gpupool/gpupool/internal/site/people"
)

// Inputs is all that a model is derived from.
type Inputs struct {
	Definition catalog.Model // as it is served, with its history and what was learned from its engines
	Base       *Model        // of an adapter; nil if there is no such model
	Adapters   Adapters      // of a base model
	Facts      Facts
	Server     *Server
}

// Facts answers for what is on the server's disks.
type Facts interface {
	Files(FileQuery) Files
	// Texts returns the scripts and configuration files that a revision has captured.
	Texts(catalog.Captured) []engine.Text
	HasSecrets(names []string) bool
	// PastRequests counts a model's requests in earlier runs of the server.
	PastRequests(model string) int64
}

// Hardware answers for the GPUs and hosts that the workers of a class can get.
type Hardware interface {
	// Kinds lists the keys of a pool's GPU models.
	Kinds(pool string) []string
	GPUModels(Class) []gpu.Model
	LargestHost(Class) sizing.Host
	// HostsFor returns event.Model.Hosts.
	HostsFor(Class) []string
}

// Server says how, and on what, a server runs engines.
type Server struct {
	Hardware

	DefaultPool     string // for models that name none
	DefaultImage    string // likewise
	ImagesUseDocker bool   // podman is missing, so a model's image is run by Docker
	HostMiB         int64  // configured in place of what the hosts report; 0 means none

	// AccountOf returns the account of a user's engines, or nil for the server's own. It is nil unless a worker outside a
	// container may be root, and run each engine as its own user.
	AccountOf func(*work.User) *people.Account

	Remote            bool   // workers are pods
	Autoscaled        bool   // their cluster can get more nodes
	SharedHome        bool   // those without an image see the same files as the server
	PodTemplateDigest string // "" unless Remote
}

// SeesFilesOf reports whether the server sees the same files as the workers of an image. "" is the default image.
func (s *Server) SeesFilesOf(image string) bool {
	if s.Remote {
		return s.SharedHome && image == ""
	}
	return cmp.Or(image, s.DefaultImage) == ""
}

// Resolve derives a model from its inputs, or says why it cannot be served. It reads and changes nothing else, so the same
// inputs and answers give the same model.
func Resolve(in Inputs) (_ *Model, err error) {
	def := in.Definition
	if def.IsSelector() { // It has no command, no files and no memory.
		return &Model{ModelSpec: def.ModelSpec}, nil
	}
	if def.IsRemote() { // Nor has this.
		rm := &Model{ModelSpec: def.ModelSpec, ListedKind: def.Kind, ListedContext: def.ContextLength}
		if _, err = def.BaseURL(); err == nil {
			rm.TTFTLimit, rm.ITLLimit, err = def.Objectives()
		}
		return rm, err
	}
	if err := def.CheckForm(); err != nil {
		return nil, Invalid(def.Name, err)
	}
	if err := hub.CheckSource(def.Source); err != nil {
		return nil, Invalid(def.Name, err).In("source")
	}
	def.ModelSpec = def.WithCommand()
	rm := &Model{ModelSpec: def.ModelSpec, Stored: def, Unproven: def.History.Latest().State != revision.Proven}
	rm.Command, rm.Env, rm.Dir = nil, nil, ""
	if rm.TTFTLimit, rm.ITLLimit, err = def.Objectives(); err != nil {
		return nil, err
	}
	if def.Base != "" {
		err = rm.resolveAdapter(in)
	} else {
		err = rm.resolveEngine(in)
	}
	if err != nil {
		return nil, err
	}
	return rm, nil
}

// resolveEngine fills in a model that has engines of its own.
func (rm *Model) resolveEngine(in Inputs) error {
	def, l := &rm.Stored, &rm.Launching
	l.Engine = protocol.Engine{
		ReplicaName: def.Name, APIKey: def.Key, HealthPath: def.Health, StopCommand: def.StopCommand, Secrets: def.Secrets,
		LoRA: in.Adapters.LoRA, Texts: in.Facts.Texts(def.Captured),
	}
	if err := rm.parseCommand(in.Server); err != nil {
		return err
	}
	rm.applyFiles(in)
	// The launch is identified before the steps below, so that no lesson, caller or new GPU makes it another.
	l.Launch = launchID(l.Engine, rm.Scheduling.Workers, def.Files)

	rm.resolvePrevious(in)
	rm.applyLearned()
	rm.applyScopes()
	rm.size(in.Server)
	rm.joinFamily()
	rm.withholdIfTooLarge(in.Server)
	rm.describeKind()
	if def.FromConfig && rm.Unproven && rm.Previous == nil && rm.StaysAwake() && !in.Facts.HasSecrets(def.Secrets) {
		rm.Pinned, rm.MinCopies = false, 0 // It would hold a GPU in vain. It is stored again once it has its secrets.
	}
	rm.applySettings(in.Facts)
	return nil
}

// resolvePrevious fills in what comes back if a model fails: its last revision that worked, or else the same revision
// without its new adapters.
func (rm *Model) resolvePrevious(in Inputs) {
	h := rm.Stored.History
	state := h.Latest().State
	rm.TriesAdapters = in.Adapters.HasNew && (state == revision.Proven || state == revision.Started)
	switch {
	case rm.TriesAdapters:
		in.Adapters.LoRA = rm.Stored.StartedLoRA
	case h.Fallback() != nil:
		in.Definition = in.Definition.At(h.Fallback())
	default:
		return
	}
	in.Definition.History, in.Adapters.HasNew = nil, false
	rm.Previous, _ = Resolve(in) // One that cannot be resolved is no fallback.
}

// applySettings passes on the settings that change neither the launch nor the size.
func (rm *Model) applySettings(facts Facts) {
	t, _ := rm.Timeouts() // CheckForm has parsed them.
	x, l := &rm.Scheduling, &rm.Launching
	x.Name, x.Launch, x.OnTrial = rm.Name, l.Launch, rm.Previous != nil
	x.Pinned, x.Unpin, x.Unloads = rm.Pinned, rm.publicUnpin(), rm.Unloads
	x.MinReplicas, x.MaxReplicas = rm.MinCopies, rm.MaxCopies()
	x.TTFT, x.ITL = rm.TTFTLimit, rm.ITLLimit
	x.TTL, x.StartTimeout, x.QueueTimeout = t.TTL, t.Start, t.Wait
	x.OnePerHost, x.RunByDaemon = rm.hasFixedName(), l.External()
	x.PastRequests = facts.PastRequests(rm.Name)
	// An engine queues excess requests in FIFO order, so keep them in the scheduler's fair queue instead.
	x.Parallel = cmp.Or(rm.Parallel, rm.Options.MaxConcurrency)
	x.ParallelFromEngine = rm.Parallel == 0 && rm.Options.MaxConcurrency > 0
	x.Times = ExpectedTimes(rm.EngineKind, x.Memory)

	l.StartTimeout, l.StallTimeout, l.StateKiB = t.Start, t.Stall, x.Memory.StateKiB
	l.Probe = protocol.Probe{Model: rm.UpstreamName, Unproven: rm.Unproven, OnTrial: x.OnTrial}
}

// Invalid returns the error of a model's definition, with the field that its cause names.
func Invalid(name string, cause error) *work.Error {
	err := work.Invalidf("model %s: %s", name, cause)
	if inner, ok := errors.AsType[*work.Error](cause); ok {
		err.Field = inner.Field
	}
	return err
}
