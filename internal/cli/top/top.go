// Package top implements gpupool top, a live terminal view of pools, GPUs, tasks, tenants, events and models. It
// is an ordinary API client, limited by its token.
//
// Events trigger a refresh, but the interval is at least ten times the duration of the last fetch, so a large pool
// is polled less often. Only the visible rows are rendered.
package top

import (
	"context"
	"errors"
	"io"
	"iter"
	"time"

	tea "charm.land/bubbletea/v2"

	"github.com/gpupool/gpupool/client/apitype"
)

// Query selects the expensive lists to include in a Snapshot.
type Query struct {
	GPUs   bool
	Models bool // GPU memory by model
	Ended  bool // the most recently ended tasks
}

// Snapshot is the server's state at one refresh.
type Snapshot struct {
	Pools   []apitype.Pool   `json:"pools"`
	GPUs    []apitype.GPU    `json:"gpus"` // nil unless requested
	Tasks   []apitype.Task   `json:"tasks"`
	Tenants []apitype.Tenant `json:"tenants"`

	ModelGPUs []apitype.ModelGPU `json:"model_gpus,omitempty"`
	modelsErr error              // kept separately, because the other tabs do not depend on the model endpoint

	fetchTime time.Duration
}

// Detail holds a task's explanation and log.
type Detail struct {
	Explanation apitype.Explanation
	Log         string // its last lines
	LogErr      error  // why there is no log
}

// Source is the view's interface to the server.
type Source interface {
	// Fetch returns the current state.
	Fetch(ctx context.Context, query Query) (Snapshot, error)
	// Detail returns a task's explanation and the tail of its log.
	Detail(ctx context.Context, id uint64) (Detail, error)
	// Events streams the events after a sequence number, or all retained ones if after is 0. A non-zero task
	// limits the stream to that task.
	Events(ctx context.Context, task, after uint64) iter.Seq2[apitype.Event, error]
	// Act applies an action to a task and returns the updated task.
	Act(ctx context.Context, action Action, id uint64) (apitype.Task, error)
}

// Action is an operation on a task.
type Action string

// The actions, as the command line names them.
const (
	Cancel  Action = "cancel"
	Park    Action = "park"
	Wake    Action = "wake"
	Hold    Action = "hold"
	Release Action = "release"
)

// Options configures the view.
type Options struct {
	Source Source
	Server string       // the address shown in the header
	Self   apitype.Self // the caller's identity
	Colour bool
	Out    io.Writer
	In     io.Reader
	Now    func() time.Time
}

// Run shows the pool until the user quits or ctx ends.
func Run(ctx context.Context, o Options) error {
	ctx, cancel := context.WithCancel(ctx)
	defer cancel() // aborts requests in flight
	p := tea.NewProgram(newModel(ctx, o), tea.WithContext(ctx), tea.WithInput(o.In), tea.WithOutput(o.Out))
	_, err := p.Run()
	if errors.Is(err, tea.ErrInterrupted) || errors.Is(err, tea.ErrProgramKilled) && ctx.Err() != nil {
		return nil // An interrupt is a normal way to quit.
	}
	return err
}
