package endpoint

import (
	"cmp"
	"encoding/json"
	"reflect"
	"slices"
	"time"

	"github.com/gpupool/gpupool/client/apitype"
	"github.com/gpupool/gpupool/internal/core/work"
	"github.com/gpupool/gpupool/internal/models/cost"
	"github.com/gpupool/gpupool/internal/models/engine"
	"github.com/gpupool/gpupool/internal/models/schedule/event"
	"github.com/gpupool/gpupool/internal/models/worker/protocol"
	"github.com/gpupool/gpupool/internal/site/people"
)

// Model is a model behind the endpoint: one with engines of its own, a LoRA adapter of such a model, or a selector, which
// has only a ModelSpec.
type Model struct {
	// ModelSpec is the model's definition, with the defaults that the server has resolved: Engine is set, Command has
	// the option for FP8, and an adapter has the tenants and the context length of its base. The methods schedulerModel
	// and engineSpec extract the parts that the scheduler and the workers need.
	apitype.ModelSpec

	Class         Class
	UnreadyReason string   // why it cannot be started now, or ""
	FilesReason   string   // for operators, it names the files that have not responded, or are too large
	Unprepared    bool     // it has no command yet or can never fit, so the scheduler does not know it
	FilesOn       []string // see event.Model
	Hosts         []string // likewise

	TTFTLimit time.Duration // time-to-first-token SLO
	ITLLimit  time.Duration // inter-token latency SLO

	// AdapterID is the engines' name for an adapter. Of the fields below, an adapter has only Previous and Unproven.
	AdapterID string

	Launch   string // the result of LaunchID, before anything that was learned changed the class
	Files    string // changes with its weight files
	Previous *Model // while this revision is on trial, the last one that worked
	Unproven bool   // this revision has never answered
	Texts    []engine.Text
	Download protocol.Download

	AnsweredRoute string // on which this revision has answered, or ""
	ListedKind    string // as said, as learned or else as guessed; see apitype.Model
	ListedContext int    // likewise
	ParserNote    string // see engine.Kind.ParserNote

	EngineAPIKey string
	NoSleep      bool // see protocol.Engine
	NoDisk       bool // likewise

	PauseChecks protocol.PauseChecks // on all kinds of GPUs
	Fallbacks   engine.Fallbacks     // see protocol.Engine

	CopyOnceFailure string // see protocol.Engine
	BOS             string // likewise
	Wrapped         bool   // its worker must reach into a container or a script
	LoRA            engine.LoRA

	Scopes          Scopes
	TracksScopes    bool // its engines ignore a salt, so Scopes decides how they run
	MarksChats      bool // they are llama.cpp's, whose scopes are tenants
	SharesCache     bool // its definition says that all callers share their cache
	CachesPooling   bool // see engine.Kind.CachesPooling
	NeverPools      bool // see engine.Kind.NeverPools
	SharesDiskCache bool // see engine.SharesDiskCache

	Media       engine.MediaRules // of its command
	OwnAdapters []engine.Adapter  // that its command loads

	RunAs       *people.Account                        // its engines' Unix user; nil is the worker's
	ReadSecrets func(names []string) ([]string, error) // as VARIABLE=VALUE; may be nil

	Memory  cost.Model
	Family  string // equal for models that one engine can serve by reloading weights; "" means none
	Weights string // the directory of its weights, for loading them into another model's engine

	// OnMemoryLearned is called with the memory figures measured from the model's engines. It must not block, and may
	// be nil.
	OnMemoryLearned func(LearnedMemory)

	EngineConcurrency int   // its engine's own limit of concurrent requests; 0 means unknown
	PastRequests      int64 // requests in earlier runs of the server; popular models are prewarmed first

	GPUKinds   []string // the GPU models that workers of its class can get
	GPUIndexes []int    // the GPUs that each of those has, if there is no choice
	AsksForCPU bool     // its command keeps a part of it off the GPUs

	cachedModel *event.Model // schedulerModel's result, cached by Finalize
	targets     []*Model     // those of a selector's Targets that its catalogue has
}

// AsAdapter is the adapter as its engines know it, or the zero value for a model with engines of its own.
func (m *Model) AsAdapter() engine.Adapter { return engine.Adapter{Name: m.AdapterID, Path: m.Adapter} }

// Finalize caches derived values that the endpoint would otherwise recompute whenever any model changes. The model must
// not be modified afterwards.
func (m *Model) Finalize() {
	m.Class.cachedString, m.cachedModel = "", nil // Otherwise the calls below would return the old values.
	m.Class.cachedString = m.Class.String()
	m.cachedModel = new(m.schedulerModel())
}

// AllowsTenant reports whether a tenant may use the model, and for a selector also one of its targets. The tenant "" may
// use all.
func (m *Model) AllowsTenant(tenant string) bool {
	if tenant == "" {
		return true
	}
	isListed := len(m.Tenants) == 0 || slices.Contains(m.Tenants, tenant)
	return isListed && (!m.IsSelector() || slices.ContainsFunc(m.targets, func(target *Model) bool { return target.AllowsTenant(tenant) }))
}

// IsPlainName reports whether a name is the model's own, or an alias that answers as that does.
func (m *Model) IsPlainName(name string) bool {
	preset, own := m.Presets[name], m.Presets[m.Name]
	samePreset := len(preset)+len(own) == 0 || reflect.DeepEqual(preset, own)
	isAdapter := slices.ContainsFunc(m.OwnAdapters, func(a engine.Adapter) bool { return a.Name == name })
	return name == m.Name || slices.Contains(m.Aliases, name) && samePreset && !isAdapter
}

// engineName is the model whose engines serve this one.
func (m *Model) engineName() string { return cmp.Or(m.Base, m.Name) }

// Class describes the workers that can run a model. A worker is a task that holds GPUs and runs inference engines
// on them. The class's JSON is stored in a label of each worker.
type Class struct {
	Pool     string        `json:"pool,omitempty"`
	Image    string        `json:"image,omitempty"` // "" is the server's default
	Volumes  []work.Volume `json:"volumes,omitempty"`
	Network  string        `json:"network,omitempty"`
	Request  work.Request  `json:"request"`
	User     *work.User    `json:"user,omitempty"`     // the worker's Unix user; nil is the server's default
	AnyUser  bool          `json:"any_user,omitempty"` // the worker is root, and runs each engine as its own user
	Template string        `json:"template,omitempty"` // a digest of the pod template

	cachedString string // String's result, cached by Model.Finalize
}

// Submission asks for one worker of a class. Its other fields are not part of the class's identity.
type Submission struct {
	Class
	MinGPUMiB     int64    // the smallest part of a GPU on which each of its models can run
	BesideMiB     int64    // see work.Request
	NewHostGPUMiB int64    // see work.Spec
	PreferHosts   []string // these have the files of a model that waits for it
	AvoidHosts    []string // see work.Spec
	HostMiB       int64    // the host memory per GPU that its models can use

	// Replaces is the worker whose request it must repeat, so that it fits where that one was; 0 if there is none.
	Replaces work.TaskID
}

// String returns the class as JSON, which serves as its name and map key.
func (c Class) String() string {
	if c.cachedString != "" {
		return c.cachedString
	}
	b, _ := json.Marshal(c) // it holds nothing that could fail
	return string(b)
}

// WhyUnready returns UnreadyReason, unless a missing secret holds up the model's preparation.
func (m *Model) WhyUnready() string {
	if _, err := m.SecretEnv(); err != nil && m.Unprepared {
		return err.Error()
	}
	return m.UnreadyReason
}

// CanRunOnWorkersOf reports whether m can run on the workers of owner's class. If the classes differ, those workers
// must have enough whole GPUs, of kinds that m accepts. A model that names a MIG profile needs that isolation, so it
// stays in its own class.
func (m *Model) CanRunOnWorkersOf(owner *Model) bool {
	own, other := m.Class, owner.Class
	if own.String() == other.String() {
		return true
	}
	sameNodes := own.Request.NodeSet == other.Request.NodeSet && (m.Hosts == nil) == (owner.Hosts == nil)
	tooFewGPUs := other.Request.GPUs < max(own.Request.GPUs, 1)
	isUnacceptable := func(kind string) bool { return !slices.Contains(m.GPUKinds, kind) }
	suits := !slices.ContainsFunc(owner.GPUKinds, isUnacceptable)
	if len(own.Request.Indexes) > 0 {
		suits = hasSlot(owner.GPUIndexes, own.Request)
	}
	if own.Request.Profile != "" || tooFewGPUs || !suits || !sameNodes {
		return false
	}
	// The rest of the two classes must be equal. Overwrite the fields that may differ in this copy, and compare again.
	if other.AnyUser {
		own.User, own.AnyUser = nil, true
	}
	own.Request = other.Request
	own.cachedString = ""
	return own.String() == other.String()
}

// hasSlot reports whether some adjacent GPUs of a worker suit a request.
func hasSlot(indexes []int, r work.Request) bool {
	for ; len(indexes) >= max(r.GPUs, 1); indexes = indexes[1:] {
		if r.AcceptsIndexes(indexes[:r.GPUs]) {
			return true
		}
	}
	return false
}

// milli is the size of a worker in thousandths of a GPU. If the size depends on the GPU model, the smallest MIG slice
// (1/7) is assumed.
func (c Class) milli() int { return cmp.Or(c.Request.GPUs*1000, c.Request.Milli, 1000/7) }

func (c Class) forScheduler() event.Class {
	return event.Class{Name: c.String(), Pool: c.Pool, Milli: c.milli(), Request: c.Request}
}

func (m *Model) schedulerModel() event.Model {
	if m.cachedModel != nil {
		return *m.cachedModel
	}
	t, _ := m.Timeouts() // The server has checked them.
	x := event.Model{
		Name:         m.Name,
		Class:        m.Class.forScheduler(),
		Launch:       m.Launch,
		OnTrial:      m.Previous != nil,
		OnePerHost:   m.hasFixedName(),
		Unloads:      m.Unloads,
		Family:       m.Family,
		FilesOn:      m.FilesOn,
		Hosts:        m.Hosts,
		Memory:       m.Memory,
		Times:        m.Memory.ExpectedTimes(),
		PastRequests: m.PastRequests,
		// An engine queues excess requests in FIFO order, so keep them in the scheduler's fair queue instead.
		Parallel:           cmp.Or(m.Parallel, m.EngineConcurrency),
		ParallelFromEngine: m.Parallel == 0 && m.EngineConcurrency > 0,
		Pinned:             m.Pinned,
		Unpin:              m.publicUnpin(),
		MinReplicas:        m.MinCopies,
		MaxReplicas:        m.MaxCopies(),
		TTFT:               m.TTFTLimit,
		ITL:                m.ITLLimit,
		TTL:                t.TTL,
		StartTimeout:       t.Start,
		QueueTimeout:       t.Wait,
		RunByDaemon:        m.engineSpec().External(),
	}
	if kind, _ := engine.Find(m.Engine); kind.QuickStart { // An unknown kind is refused when it starts.
		// This engine compiles nothing, so a start takes little longer than reading the weights.
		x.Times.Start = x.Times.Reload + time.Second
	}
	return x
}

// firstProbe returns what a new engine of the model is asked. clientRoute is where clients were last answered, or "".
func (m *Model) firstProbe(clientRoute string) engine.Inference {
	q := engine.Inference{Model: m.UpstreamName, Route: clientRoute}
	switch {
	case m.Kind != "":
		q.Route, q.Required = engine.RouteOf(m.Kind), true
	case m.Previous != nil:
		q.Route = cmp.Or(engine.RouteOf(m.Previous.Kind), m.Previous.AnsweredRoute, clientRoute)
		q.Required = q.Route != ""
	case m.ListedKind == apitype.KindReranking, m.ListedKind == apitype.KindEmbedding: // It may answer on an earlier route too.
		q.Route = engine.RouteOf(m.ListedKind)
	}
	return q
}

// SecretEnv returns the present values of the model's secrets.
func (m *Model) SecretEnv() ([]string, error) {
	if m.ReadSecrets == nil {
		return nil, nil
	}
	return m.ReadSecrets(m.Secrets)
}

// engineSpec is what a worker needs to start the model.
func (m *Model) engineSpec() protocol.Engine {
	t, _ := m.Timeouts() // The server has checked them.
	return protocol.Engine{
		ReplicaName:  m.Name,
		Launch:       m.Launch,
		Kind:         m.Engine,
		Command:      m.Command,
		Env:          m.Env,
		HealthPath:   m.Health,
		APIKey:       m.EngineAPIKey,
		LoRA:         m.LoRA,
		Dir:          m.Dir,
		StopCommand:  m.StopCommand,
		StartTimeout: t.Start,
		StallTimeout: t.Stall,
		Secrets:      m.Secrets,
		RunAs:        m.RunAs,
		StateKiB:     m.Memory.StateKiB,
		NoSleep:      m.NoSleep,
		NoDisk:       m.NoDisk,
		Texts:        m.Texts,
		Download:     m.Download,
		Probe:        protocol.Probe{Inference: engine.Inference{Model: m.UpstreamName}, Unproven: m.Unproven, OnTrial: m.Previous != nil},

		CopyOnceFailure: m.CopyOnceFailure,
		BOS:             m.BOS,
		Fallbacks:       m.Fallbacks,
	}
}
