package top

import (
	"context"
	"fmt"
	"io"
	"iter"
	"time"

	"github.com/gpupool/gpupool/client"
	"github.com/gpupool/gpupool/client/apitype"
	"github.com/gpupool/gpupool/internal/core/work"
)

const (
	maxEndedTasks = 200     // only the newest are listed
	logLines      = 200     // length of the log's tail
	logBytes      = 1 << 20 // caps the tail, since a line can be of any length
)

// apiSource implements Source with the HTTP API.
type apiSource struct{ api *client.Client }

// Fetch implements Source.
func (s apiSource) Fetch(ctx context.Context, query Query) (out Snapshot, err error) {
	start := time.Now()
	if out.Pools, err = s.api.Pools(ctx); err != nil {
		return out, err
	}
	if out.Tenants, err = s.api.Tenants(ctx); err != nil {
		return out, err
	}
	if out.Tasks, err = client.All(s.api.Tasks(ctx, client.TaskQuery{States: []string{"active"}})); err != nil {
		return out, err
	}
	if query.Ended {
		left := maxEndedTasks
		for t, err := range s.api.Tasks(ctx, client.TaskQuery{States: terminalStates(), Newest: true}) {
			if err != nil {
				return out, err
			}
			out.Tasks = append(out.Tasks, t)
			if left--; left == 0 {
				break
			}
		}
	}
	if query.Models {
		var list apitype.ModelList
		list, out.modelsErr = s.api.ModelList(ctx)
		out.ModelGPUs = list.GPUs
	}
	if query.GPUs {
		out.GPUs, err = client.All(s.api.GPUs(ctx, client.GPUQuery{}))
	}
	out.fetchTime = time.Since(start)
	return out, err
}

func terminalStates() (out []string) {
	for _, s := range work.States() {
		if s.Terminal() {
			out = append(out, string(s))
		}
	}
	return out
}

// Detail implements Source.
func (s apiSource) Detail(ctx context.Context, id uint64) (d Detail, err error) {
	if d.Explanation, err = s.api.Explain(ctx, id); err != nil {
		return d, err
	}
	if len(d.Explanation.Task.Command) == 0 {
		d.LogErr = fmt.Errorf("a lease has no log, because gpupool does not run its program")
		return d, nil
	}
	r, err := s.api.Logs(ctx, id, client.LogQuery{Tail: logLines})
	if err != nil {
		d.LogErr = err
		return d, nil
	}
	defer r.Close()
	b, err := io.ReadAll(io.LimitReader(r, logBytes))
	d.Log, d.LogErr = string(b), err
	return d, nil
}

// Events implements Source. A new stream starts with the retained history, which explains the current state.
func (s apiSource) Events(ctx context.Context, task, after uint64) iter.Seq2[apitype.Event, error] {
	return s.api.Events(ctx, client.EventQuery{Task: task, After: after, All: after == 0})
}

// Act implements Source.
func (s apiSource) Act(ctx context.Context, action Action, id uint64) (apitype.Task, error) {
	if action == Cancel {
		return s.api.Cancel(ctx, id)
	}
	return s.api.Act(ctx, id, string(action))
}
