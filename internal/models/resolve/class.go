package resolve

import (
	"cmp"
	"encoding/json"
	"slices"

	"github.com/gpupool/gpupool/internal/core/work"
	"github.com/gpupool/gpupool/internal/models/schedule/event"
)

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
}

// String returns the class as JSON, which serves as its name and map key.
func (c Class) String() string {
	b, _ := json.Marshal(c) // it holds nothing that could fail
	return string(b)
}

// ForScheduler returns what the scheduler knows of the class. If the size of a worker depends on the GPU model, the
// smallest MIG slice (1/7) is assumed.
func (c Class) ForScheduler() event.Class {
	return event.Class{Name: c.String(), Pool: c.Pool, Milli: cmp.Or(c.Request.GPUs*1000, c.Request.Milli, 1000/7), Request: c.Request}
}

// CanRunOnWorkersOf reports whether m can run on the workers of owner's class. If the classes differ, those workers
// must have enough whole GPUs, of kinds that m accepts. A model that names a MIG profile needs that isolation, so it
// stays in its own class.
func (m *Scheduling) CanRunOnWorkersOf(owner *Scheduling) bool {
	own, other := m.Workers, owner.Workers
	if m.Class.Name == owner.Class.Name {
		return true
	}
	sameNodes := own.Request.NodeSet == other.Request.NodeSet && (m.Hosts == nil) == (owner.Hosts == nil)
	tooFewGPUs := other.Request.GPUs < max(own.Request.GPUs, 1)
	isUnacceptable := func(kind string) bool { return !slices.Contains(m.GPUKinds, kind) }
	suits := !slices.ContainsFunc(owner.GPUKinds, isUnacceptable)
	if len(own.Request.Indexes) > 0 {
		suits = HasSlot(owner.GPUIndexes, own.Request)
	}
	if own.Request.Profile != "" || tooFewGPUs || !suits || !sameNodes {
		return false
	}
	// The rest of the two classes must be equal. Overwrite the fields that may differ in this copy, and compare again.
	if other.AnyUser {
		own.User, own.AnyUser = nil, true
	}
	own.Request = other.Request
	return own.String() == owner.Class.Name
}

// HasSlot reports whether some adjacent GPUs of a worker suit a request.
func HasSlot(indexes []int, r work.Request) bool {
	for ; len(indexes) >= max(r.GPUs, 1); indexes = indexes[1:] {
		if r.AcceptsIndexes(indexes[:r.GPUs]) {
			return true
		}
	}
	return false
}

// shareWorkers removes the Unix user from a model's class where it can, which lets different users' models share GPUs. The
// worker must then start the engine as that user.
func (rm *Model) shareWorkers(s *Server) {
	c := &rm.Scheduling.Workers
	if s.Remote && c.Image != "" { // A pod runs as the user of its image.
		c.User = nil
	}
	// A worker can switch users only on this machine and outside a container.
	if s.Remote || s.AccountOf == nil || !s.SeesFilesOf(c.Image) {
		return
	}
	rm.Launching.RunAs = s.AccountOf(c.User)
	if !c.Request.IsFractional() { // MPS serves one user at a time, so fractional workers keep their user.
		c.User, c.AnyUser = nil, true
	}
}
