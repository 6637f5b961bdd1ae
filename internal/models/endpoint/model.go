package endpoint

import (
	"cmp"
	"encoding/json"
	"fmt"
	"slices"
	"time"

	"github.com/gpupool/gpupool/client/apitype"
	"github.com/gpupool/gpupool/internal/core/work"
	"github.com/gpupool/gpupool/internal/models/cost"
	"github.com/gpupool/gpupool/internal/models/engine"
	"github.com/gpupool/gpupool/internal/models/schedule"
	"github.com/gpupool/gpupool/internal/models/worker/protocol"
	"github.com/gpupool/gpupool/internal/site/people"
)

// Model is a model behind the endpoint: one with engines of its own, or a LoRA adapter of such a model.
type Model struct {
	// ModelSpec is its definition, with the defaults that the server has resolved: Engine is set, Command has
	// the option for FP8, and an adapter has the tenants and the context length of its base. The scheduler and
	// the workers get their parts of it from scheduled and engine.
	apitype.ModelSpec

	Class   Class
	Unready string // why it cannot be started now, or ""

	First time.Duration // TTFT SLO
	Next  time.Duration // inter-token latency SLO

	// AdapterID is the engines' name for an adapter. An adapter has none of the fields below.
	AdapterID string

	Key  string // the API key of its engines
	LoRA engine.LoRA

	RunAs       *people.Account                        // see protocol.Engine
	ReadSecrets func(names []string) ([]string, error) // as VARIABLE=VALUE; may be nil

	Memory  cost.Model
	Family  string // see schedule.Model
	Weights string // the directory that another engine of its family reloads

	// Learn is called with what its engines show about its memory. It must not block, and may be nil.
	Learn func(LearnedMemory)

	Slots  int   // its engine's own limit of concurrent requests; 0 means unknown
	Demand int64 // requests in earlier runs of the server, which order prewarming

	GPUKinds []string // that the workers of its class can get

	sealed *schedule.Model
}

// AsAdapter is the adapter as its engines know it, or the zero value for a model with engines of its own.
func (m *Model) AsAdapter() engine.Adapter { return engine.Adapter{Name: m.AdapterID, Path: m.Adapter} }

// Seal computes once what the endpoint would otherwise compute at each change of any model. The model must
// not be changed afterwards.
func (m *Model) Seal() {
	m.Class.text, m.sealed = "", nil
	m.Class.text = m.Class.String()
	m.sealed = new(m.scheduled())
}

// For reports whether a tenant may use the model. The tenant "" may use all.
func (m *Model) For(tenant string) bool {
	return tenant == "" || len(m.Tenants) == 0 || slices.Contains(m.Tenants, tenant)
}

// engineName is the model whose engines serve this one.
func (m *Model) engineName() string { return cmp.Or(m.Base, m.Name) }

// Class describes the workers that can run a model. Its JSON is stored in the label of each worker.
type Class struct {
	Pool    string        `json:"pool,omitempty"`
	Image   string        `json:"image,omitempty"` // "" is the server's default
	Volumes []work.Volume `json:"volumes,omitempty"`
	Network string        `json:"network,omitempty"`
	Request work.Request  `json:"request"`
	User    *work.User    `json:"user,omitempty"`     // the worker's Unix user; nil is the server's default
	AnyUser bool          `json:"any_user,omitempty"` // the worker is root, and runs each engine as its own user

	// Secrets are those of one worker that is being requested. They are no part of the class; see Endpoint.workerSecrets.
	Secrets []string `json:"-"`
	// HostMiB is likewise of one worker: the host memory that its models can use for each GPU.
	HostMiB int64 `json:"-"`

	text string // see Model.Seal
}

// String is equal for equal classes.
func (c Class) String() string {
	if c.text != "" {
		return c.text
	}
	b, _ := json.Marshal(c) // it holds nothing that could fail
	return string(b)
}

// CanJoin reports whether the model can run on the workers of another. Those of another class must have enough
// whole GPUs, of kinds that it accepts. A model that names a MIG profile wants that isolation.
func (m *Model) CanJoin(host *Model) bool {
	own, other := m.Class, host.Class
	if own.String() == other.String() {
		return true
	}
	if own.Request.Profile != "" || other.Request.GPUs < max(own.Request.GPUs, 1) ||
		slices.ContainsFunc(host.GPUKinds, func(kind string) bool { return !slices.Contains(m.GPUKinds, kind) }) {
		return false
	}
	if other.AnyUser {
		own.User, own.AnyUser = nil, true
	}
	own.Request, own.text = other.Request, ""
	return own.String() == other.String()
}

// milli is the size of a worker in thousandths of a GPU. Where only the GPU model can tell, it is the
// smallest slice.
func (c Class) milli() int { return cmp.Or(c.Request.GPUs*1000, c.Request.Milli, 1000/7) }

func (m *Model) scheduled() schedule.Model {
	if m.sealed != nil {
		return *m.sealed
	}
	t, _ := m.Timeouts() // The server has checked them.
	x := schedule.Model{Name: m.Name, Class: schedule.Class{Name: m.Class.String(), Pool: m.Class.Pool, Milli: m.Class.milli()},
		Program: m.program(), Family: m.Family, Memory: m.Memory, Times: m.Memory.ExpectedTimes(), Demand: m.Demand,
		// Requests that wait inside an engine are served in order of arrival, so they wait here for fair turns.
		Parallel: cmp.Or(m.Parallel, m.Slots), EngineLimit: m.Parallel == 0 && m.Slots > 0, Pinned: m.Pinned, Copies: m.Copies, TTFT: m.First, ITL: m.Next,
		TTL: t.TTL, StartWait: t.Start, Patience: t.Wait, External: m.engine().External()}
	if kind, _ := engine.Find(m.Engine); kind.QuickStart { // An unknown kind is refused when it starts.
		x.Times.Start = x.Times.Reload + time.Second
	}
	return x
}

// program is equal for two versions of a model if a running engine can serve both.
func (m *Model) program() string {
	if m.sealed != nil {
		return m.sealed.Program
	}
	return fmt.Sprintf("%q %q %q %q %q %q %q %v %s", m.Engine, m.Command, m.Env, m.Health, m.Key, m.Dir, m.StopCommand, m.LoRA, m.Identity())
}

// Identity is equal for the models of a class whose engines have the same secrets and Unix user.
func (m *Model) Identity() string { return fmt.Sprint(m.Secrets, m.RunAs) }

// SecretEnv returns the present values of the model's secrets.
func (m *Model) SecretEnv() ([]string, error) {
	if m.ReadSecrets == nil {
		return nil, nil
	}
	return m.ReadSecrets(m.Secrets)
}

// engine is what a worker needs to start the model.
func (m *Model) engine() protocol.Engine {
	t, _ := m.Timeouts() // The server has checked them.
	return protocol.Engine{Model: m.Name, Kind: m.Engine, Command: m.Command, Env: m.Env, Health: m.Health, Key: m.Key, LoRA: m.LoRA,
		Dir: m.Dir, StopCommand: m.StopCommand, Start: t.Start, Stall: t.Stall, Secrets: m.Secrets, RunAs: m.RunAs}
}
