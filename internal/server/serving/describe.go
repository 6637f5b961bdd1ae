package serving

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"os"
	"slices"
	"strings"

	"github.com/gpupool/gpupool/client/apitype"
	"github.com/gpupool/gpupool/internal/core/work"
	"github.com/gpupool/gpupool/internal/models/catalog"
	"github.com/gpupool/gpupool/internal/models/cost"
	"github.com/gpupool/gpupool/internal/models/endpoint"
	"github.com/gpupool/gpupool/internal/models/engine"
	"github.com/gpupool/gpupool/internal/models/hub"
	"github.com/gpupool/gpupool/internal/models/inspect"
	"github.com/gpupool/gpupool/internal/models/modelfile"
	"github.com/gpupool/gpupool/internal/models/revision"
	"github.com/gpupool/gpupool/internal/models/sizing"
)

// This file turns a stored model definition into a resolvedModel in two steps: resolve parses its command and
// reads its files, and sizeForPool sizes it for the GPUs of its pool. An engine is an inference server such as vLLM. A
// LoRA adapter is a model too, but it runs in the engines of its base model.

// resolvedModel is a stored model with the properties derived from its command, its files and its engines'
// measurements.
type resolvedModel struct {
	endpoint.Model
	stored        catalog.Model
	user          *work.User // Unix user of its engines (for an adapter, of its base model's); nil is the default
	kind          engine.Kind
	options       engine.Options
	learnedMemory endpoint.LearnedMemory
	largestDevice device        // the largest GPU or slice that its workers can get
	hostGPUs      int           // of a single server; 0 in a cluster, which may get larger hosts
	spread        sizing.Spread // zero unless its engine splits layers

	files        fileMetadata
	filesKey     string    // the key of metadataRead in the cache resolver.files
	metadataRead *fileRead // nil if the files cannot be read here

	previousFilesKey string // of Previous, which must be ready to serve at once
	triesAdapters    bool   // its launch is on trial for new adapters, so they take the blame for a failure
	isTooLarge       bool   // see withholdIfTooLarge
}

// resolve derives the properties that depend on neither other models nor the pool. base is nil except for an
// adapter.
func (rs *resolver) resolve(def catalog.Model, base *resolvedModel) (resolved *resolvedModel, err error) {
	if err := def.CheckForm(); err != nil {
		return nil, invalidModel(def.Name, err)
	}
	if err := hub.CheckSource(def.Source); err != nil {
		return nil, invalidModel(def.Name, err).In("source")
	}
	given := def
	def.ModelSpec = def.WithCommand()
	resolved = &resolvedModel{stored: def, Model: endpoint.Model{ModelSpec: def.ModelSpec, Files: def.Files, Texts: rs.openTexts(def.Captured)}}
	if resolved.TTFTLimit, resolved.ITLLimit, err = def.Objectives(); err != nil {
		return nil, err
	}
	if def.Base != "" {
		return resolved, rs.resolveAdapter(resolved, base)
	}

	if err := resolved.chooseEngine(def); err != nil {
		return nil, err
	}
	container, err := rs.resolveContainer(resolved)
	if err != nil {
		return nil, err
	}
	resolved.options = resolved.kind.Options(resolved.Command, def.Env)
	resolved.Media, resolved.OwnAdapters = resolved.options.Media, resolved.options.StaticAdapters
	// Raise the engine's number of concurrent requests (slots) to def.Parallel, unless its context would be divided
	// among them.
	if def.Parallel > resolved.options.MaxConcurrency && resolved.kind.SlotsEnv != nil && !resolved.options.SplitContext {
		resolved.Env = append(resolved.kind.SlotsEnv(def.Parallel), def.Env...)
	}
	resolved.EngineConcurrency = resolved.options.MaxConcurrency
	resolved.PastRequests = rs.pastRequests(def.Name)

	request, err := rs.parseRequest(def, resolved.options.Devices)
	if err != nil {
		return nil, err
	}
	resolved.user = def.User
	resolved.ReadSecrets = rs.readSecrets

	// Models of the same class can share workers, which are the tasks that hold GPUs and run engines.
	resolved.Class, resolved.RunAs = rs.sharedClass(endpoint.Class{
		Pool:     cmp.Or(def.Pool, rs.DefaultPool),
		Image:    container.Image,
		Volumes:  container.Volumes,
		Request:  request,
		User:     def.User,
		Network:  container.Network,
		Template: rs.templateDigest(),
	})

	rs.resolveFiles(resolved, given)
	resolved.applyKind()
	resolved.BOS = resolved.files.BOS
	resolved.ContextLength = cmp.Or(def.ContextLength, resolved.contextTokens())
	return resolved, nil
}

// parseRequest parses a model's GPU request as for a task. It defaults to devices, the number of GPUs that the engine's
// command uses.
func (rs *resolver) parseRequest(def catalog.Model, devices int) (work.Request, error) {
	task, err := apitype.TaskSpec{
		GPUs:    cmp.Or(def.GPUs, fmt.Sprint(max(devices, 1))),
		Command: def.Command,
		Env:     def.Env,
	}.Work()
	if err != nil {
		return work.Request{}, err
	}
	if len(task.Request.Models) > 0 {
		task.Request.Models = work.KindsOf(def.GPUs, rs.Loop.Kinds(cmp.Or(def.Pool, rs.DefaultPool)))
	}
	task.Request.NodeSet = work.FormatSelector(def.NodeSelector)
	return task.Request, nil
}

// chooseEngine determines the kind of engine, and adds that engine's flags for FP8 if the definition asks for it.
func (rm *resolvedModel) chooseEngine(def catalog.Model) (err error) {
	rm.Engine = cmp.Or(def.Engine, engine.Detect(def.Command))
	rm.EngineAPIKey = def.Key
	if def.IsLiteral() {
		rm.Engine = cmp.Or(def.Engine, "command")
	}
	if rm.kind, err = engine.Find(rm.Engine); err != nil {
		return work.Invalidf("%s", err)
	}
	if def.FP8 {
		if rm.Command, err = rm.kind.WithFP8(def.Command); err != nil {
			return invalidModel(def.Name, err)
		}
	}
	return nil
}

// resolveFiles takes the metadata from the model's files if they are on this host, and otherwise from their preparation.
// given is the definition before its command was filled in.
func (rs *resolver) resolveFiles(rm *resolvedModel, given catalog.Model) {
	def := rm.stored
	if rs.runsDirectlyOnServerHost(rm.Class) {
		rm.Download = rs.downloadOf(given.Definition)
	}
	rm.files.err = modelfile.ErrNotLocal
	switch {
	case given.LacksCommand():
		rm.Unprepared, rm.UnreadyReason = true, "its files are not ready: gpupool models show says why"
	case rm.options.Source != "" && rs.runsDirectlyOnServerHost(rm.Class):
		rs.loadFileMetadata(rm, rm) // A model that is not an adapter is its own base.
	case given.IsPrepared() && def.Prepared.Files.Path != "":
		rm.files, rm.FilesOn = fileMetadata{Files: inspect.Files{Info: def.Prepared.Files}}, def.Prepared.Hosts
	}
	if given.IsPrepared() && def.Source != "" {
		rm.ParserNote = def.Prepared.ParserNote
		// An earlier release may have chosen its command without a size for its cache. That command need not fit the size that
		// this one computes, so the engine's figures go on deciding.
		rm.files.KV.Unknown = cmp.Or(rm.files.KV.Unknown, def.Prepared.Files.KV.Unknown)
	}
}

// loadFileMetadata fills in a model's file metadata. If that is not cached, it starts a background read and marks the
// model as unready. base is the model whose engines serve it.
func (rs *resolver) loadFileMetadata(rm, base *resolvedModel) {
	rm.filesKey = fmt.Sprint(rm.Name, "\x00", rm.stored.Revision, base.stored.Revision, base.user)
	rm.metadataRead = rs.files.get(rm.filesKey, func() (f fileMetadata) {
		q := inspect.Request{
			User:     rs.Machine.userOf(base.user),
			Dir:      base.Dir,
			Env:      rs.engineEnv(base.stored),
			Source:   base.options.Source,
			Revision: base.options.Revision,
			Adapter:  rm.Adapter,
		}
		_, q.Env = base.kind.Unwrap(base.Command, q.Env)
		f.Files, f.err = q.Run(context.Background(), rs.Machine.Executable)
		isAdapter := rm != base
		if f.fatalErr() != nil && !isAdapter && rm.Download.Path != "" && modelfile.IsIncomplete(rm.Download.Path) {
			return fileMetadata{Files: inspect.Files{Info: rm.stored.Prepared.Files}} // Its next start downloads them again.
		}
		if f.fatalErr() != nil && (rs.Remote || !isAdapter && engine.IsScriptOrContainer(base.Command)) {
			f.err = modelfile.ErrNotLocal // They may be on the nodes' own disks or in the image, or the script may fetch them.
		}
		if f.err == nil && isAdapter && base.kind.GGUF != (f.Adapter.Format == modelfile.GGUF) {
			f.err = fmt.Errorf("%s is in format %s, which %s cannot load: llama.cpp takes a GGUF file, other engines a PEFT directory",
				rm.Adapter, f.Adapter.Format, base.Engine)
		}
		return f
	})
	rm.files = rm.metadataRead.result()
	if errors.Is(rm.files.err, errReading) {
		rm.UnreadyReason = errReading.Error()
		rm.FilesReason = "it waits for its files: " + cmp.Or(rm.Adapter, base.options.Source)
	}
}

// sizeForPool adds the properties that depend on the pool's GPUs, and on the model's adapters or base.
func (rs *resolver) sizeForPool(rm resolvedModel, base *resolvedModel, lora engine.LoRA) *resolvedModel {
	if base != nil { // An adapter has no engines of its own to size.
		rm.Class = base.Class
		if base.isTooLarge {
			rm.Unprepared, rm.UnreadyReason = true, base.UnreadyReason
		}
		rm.ListedKind, rm.ListedContext = base.ListedKind, shorterContext(rm.stored.ContextLength, base.ListedContext)
		rs.resolveFallback(&rm, base)
		rm.Finalize()
		return &rm
	}
	rm.LoRA = lora
	rm.Launch = rm.LaunchID()
	rs.resolveFallback(&rm, nil)
	rs.applyLearned(&rm)
	rm.applyScopes() // This comes later, because what was learned still holds for its launch.
	rm.NoSleep = rm.learnedMemory.CannotSleep != ""
	rm.NoDisk = rm.learnedMemory.CannotRestOnDisk != ""
	rm.Fallbacks = rm.learnedMemory.Fallbacks
	rm.CopyOnceFailure = rm.learnedMemory.CopyOnceFailure
	// A pod without a GPU lacks the driver's libraries too, with which its engine may be linked.
	if rm.stored.GPUs == "" && rs.runsDirectlyOnServerHost(rm.Class) && !rm.stored.IsLiteral() && rm.kind.NeedsNoGPU(rm.Command, rm.Env) {
		rm.Class.Request.GPUs = 0
	}
	if !rs.spread(&rm) {
		rm.chooseGPUs(rs.devices(rm.Class))
		rs.askForLargerGPU(&rm)
	}
	if !rs.Remote {
		rm.hostGPUs = len(rs.Loop.LargestHost(rs.Loop.PoolOrFirst(rm.Class.Pool), nil).GPUs)
	}
	rm.Hosts = rs.pool.hostsFor(rm.Class)
	if rm.stored.FromConfig && rm.Unproven && rm.Previous == nil && rm.StaysAwake() {
		if _, err := rm.SecretEnv(); err != nil { // It would hold a GPU in vain. It is stored again once it has its secrets.
			rm.Pinned, rm.MinCopies = false, 0
		}
	}
	if rm.hasNoGPU() {
		rm.Memory.CanSetKVSize, rm.Memory.MeasuredMiB, rm.GPUKinds = false, cost.NoGPUMiB, nil
		rm.Memory.SplitsLayers, rm.Memory.FitMarginMiB = false, 0
	}

	// Models of one family differ only in their weights, so one engine can switch between them by reloading weights.
	// Models with adapters are excluded, because a reload would leave the old adapters on the new weights.
	hasNoAdapters := rm.LoRA.Slots == 0 && len(rm.options.StaticAdapters) == 0
	if rm.files.Family != "" && rm.options.EngineSharingKey != "" && hasNoAdapters && !rm.NoSleep && rm.FilesOn == nil {
		rm.Family = rm.familyWith(rm.Env, rm.Secrets)
		rm.Weights = rm.files.Path
	}
	rs.withholdIfTooLarge(&rm)
	rm.describeKind()
	rm.Finalize()
	return &rm
}

// runsDirectlyOnServerHost reports whether the engines of a worker class (a pool, image and GPU request) see the same
// files as this server.
func (o *Options) runsDirectlyOnServerHost(c endpoint.Class) bool {
	if o.Remote {
		return o.SharedHome && c.Image == ""
	}
	return cmp.Or(c.Image, o.Machine.DefaultImage) == ""
}

// engineEnv is the part of an engine's environment that says where its Hugging Face cache is.
func (o *Options) engineEnv(def catalog.Model) []string {
	home, _ := o.Machine.home(def.User, false /* inContainer */)
	return slices.Concat([]string{"HOME=" + home}, hub.Inherited(os.Environ()), def.Env)
}

// contextTokens is the longest context that the engine will accept, or 0 if only the engine can tell.
func (rm *resolvedModel) contextTokens() int {
	// These engines fit the context to their KV cache, whose size is known only if a flag sets it (llama.cpp's -c).
	if rm.kind.SharedContext && !rm.options.FullContext || rm.options.AutoContext {
		return cmp.Or(rm.kind.FixedContext(rm.options), rm.options.KVTokens)
	}
	return cmp.Or(rm.learnedMemory.ContextLimit, max(rm.options.ContextTokens, 0), rm.files.ContextTokens)
}

// chosenContext is the context length of the model's command if its owner left that to gpupool, or else 0.
func (rm *resolvedModel) chosenContext() int {
	switch o := rm.options; {
	case !rm.kind.MustFitGPU || o.AutoContext:
		return 0
	case rm.kind.ChoseContext(rm.Env, o):
		return o.ContextTokens
	case o.ContextTokens > 0 || rm.Source == "" || rm.kind.HasOptionsFile(rm.Command):
		return 0
	}
	return rm.files.ContextTokens
}

func (rm *resolvedModel) hasNoGPU() bool {
	return rm.Class.Request.GPUs == 0 && !rm.Class.Request.IsFractional()
}

func (rm *resolvedModel) sizing() sizing.Input {
	return sizing.Input{Kind: rm.kind, Options: rm.options, Files: rm.files.Info, GPUs: rm.Class.Request.GPUs, Parallel: rm.Parallel}
}

// estimate builds the memory model from the files, the command, the declared size and earlier measurements.
func (rm *resolvedModel) estimate(gpu device) cost.Model {
	m := rm.sizing().Estimate(gpu.sliceMiB)
	request := rm.Class.Request
	m.AdaptersMiB = m.AdapterSlotsMiB(rm.LoRA.Rank)
	m.CanSleep, m.CanOffloadKV = m.CanSleep && !rm.NoSleep, m.CanOffloadKV && !rm.NoSleep
	m.CanRestOnDisk = m.CanRestOnDisk && !rm.NoDisk
	m.MeasuredMiB = m.Believable(rm.learnedMemory.MeasuredMiB)
	m.MinKVMiB = max(m.MinKVMiB, rm.learnedMemory.MinKVMiB)
	m.ChosenContext = rm.chosenContext()
	m.ContextLimit = rm.learnedMemory.ContextLimit
	m.MaxKVMiB = rm.learnedMemory.MaxKVMiB
	m.KVDemandTokens = rm.learnedMemory.KVDemandTokens
	switch {
	case rm.stored.GPUs == "" || rm.hasNoGPU(): // The user declared no size.
	case request.Milli > 0: // a fraction, in thousandths of a GPU
		m.DeclaredShare = float64(request.Milli) / 1000
	case request.GPUs == 0 && request.GPUMemMiB > 0: // an amount of GPU memory
		m.DeclaredLimitMiB = request.GPUMemMiB
	default: // whole GPUs, or all of a MIG instance
		m.DeclaredShare = 1
	}
	return m
}

// resolveAdapter fills in an adapter.
func (rs *resolver) resolveAdapter(rm, base *resolvedModel) error {
	def := rm.stored
	switch {
	case base == nil:
		return work.NotFoundf("adapter %s needs the base model %q, and there is no model of that name with an engine: add it first",
			def.Name, def.Base)
	case !base.kind.SupportsLoRA:
		supported := engine.NamesWhere(func(k engine.Kind) bool { return k.SupportsLoRA })
		return work.Invalidf("adapter %s needs an engine that loads LoRA adapters (%s or %s), and %s has engine %s",
			def.Name, strings.Join(supported[:len(supported)-1], ", "), supported[len(supported)-1], base.Name, base.Engine)
	}

	rm.files.err = modelfile.ErrNotLocal
	if rs.runsDirectlyOnServerHost(base.Class) {
		rs.loadFileMetadata(rm, base)
	}

	// The adapter's name inside the engine must not be guessable by other tenants, and changes when the adapter is
	// added again.
	rm.AdapterID = "adapter-" + catalog.Digest(def.Key, def.Revision)
	rm.Engine = base.Engine
	if def.History.Latest().State == revision.Failed { // Every client sees this, so it must not quote the engine.
		rm.UnreadyReason = "its base model does not start with it: gpupool models show says why"
	}
	if base.Unprepared {
		rm.Unprepared, rm.UnreadyReason = true, base.UnreadyReason
	}
	rm.Class = base.Class
	rm.TTFTLimit = base.TTFTLimit
	rm.ITLLimit = base.ITLLimit
	rm.user = base.user
	rm.ContextLength = cmp.Or(rm.ContextLength, base.ContextLength)
	if len(rm.Tenants) == 0 {
		rm.Tenants = base.Tenants
	}
	if err := rm.files.fatalErr(); err != nil && base.kind.LoRAFixedAtStart {
		return work.Invalidf("adapter %s: %s", def.Name, err) // It would keep the base from starting.
	}
	return nil
}
