// Package query holds the typed queries through which the server reads the engine's state. Each query takes
// the event loop's lock, sees only committed state, and returns values that stay valid afterwards.
//
// A query delays the next commit for as long as it runs, so it must not block or perform I/O.
package query

import (
	"slices"
	"sync"
	"sync/atomic"

	"github.com/gpupool/gpupool/client/apitype"
	"github.com/gpupool/gpupool/internal/core/engine"
	"github.com/gpupool/gpupool/internal/core/work"
	"github.com/gpupool/gpupool/internal/server/accounting"
	"github.com/gpupool/gpupool/internal/server/rollout"
	"github.com/gpupool/gpupool/internal/server/usehistory"
	"github.com/gpupool/gpupool/internal/site/driver"
)

// State is the live state. Only the event loop holds one; other packages get a Reader.
type State struct {
	// The loop holds the mutex from the first event of a batch until the batch is in the journal. Queries need
	// exclusive access too, because some of them try out placements.
	sync.Mutex
	*engine.Engine
	Ledger   *accounting.Ledger
	Rollouts *rollout.Controller
	Use      usehistory.History // It has a lock of its own.

	ReadClock func() work.Time // the engine's; nil means the wall clock

	positions listedPositions

	samples      atomic.Pointer[map[sliceKey]apitype.Use]
	rejectedPods atomic.Pointer[[]apitype.RejectedPods]
}

type sliceKey struct {
	owner work.Owner
	gpu   string
}

// SetSamples replaces the utilisation samples. It needs no lock.
func (st *State) SetSamples(bySite [][]driver.Sample) {
	bySlice := map[sliceKey]apitype.Use{}
	for _, x := range slices.Concat(bySite...) {
		bySlice[sliceKey{x.Owner, x.GPUID}] = apitype.Use{Compute: x.Compute, MemoryMiB: x.MemMiB, Processes: x.Procs}
	}
	st.samples.Store(&bySlice)
}

// Reader runs queries. It is safe for concurrent use.
type Reader struct{ state *State }

// NewReader returns the reader of a state.
func NewReader(st *State) Reader {
	st.SetSamples(nil)
	st.rejectedPods.Store(new([]apitype.RejectedPods))
	return Reader{st}
}

func (r Reader) lock() *State {
	r.state.Lock()
	return r.state
}

// Scope is the set of tenants that a caller may see. The zero value includes none.
type Scope struct {
	All       bool
	Tenant    string
	LocalUser bool // the caller is a Unix user of the server's machine

	OnlyTask work.TaskID // if set, it sees only this task of its tenant, and those that this has submitted
	Revoked  bool        // the token of OnlyTask was revoked, so it sees only itself

	WholeQueue bool // it sees the size, state and times of other tenants' unfinished tasks

	Role work.Role // decides which remedies it is told of; empty if it may change nothing

	Models []string // those that the caller may know of; only queries of GPUs need it
}

// Includes reports whether a tenant's resources are visible.
func (s Scope) Includes(tenant string) bool { return s.All || s.Tenant != "" && s.Tenant == tenant }

// includesTask reports whether a task is visible in full.
func (s Scope) includesTask(t *engine.Task) bool {
	inReach := s.OnlyTask == 0 || s.OnlyTask == t.ID || s.OnlyTask == t.Spec.ByTask && !s.Revoked
	return s.All || s.Includes(t.Tenant()) && inReach
}

// seesOwner reports whether a task's tenant is visible even if the task is not. Local users could find it
// with ps anyway.
func (s Scope) seesOwner(t *engine.Task) bool { return s.LocalUser && t != nil && t.Spec.User != nil }
