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
	endedShown = 200     // of the ended tasks, the newest
	logLines   = 200     // of the end of a log
	logBytes   = 1 << 20 // of those lines, as a line may be of any length
)

// server is a Source: the API.
type server struct{ api *client.Client }

// Look is the one of Source.
func (s server) Look(ctx context.Context, w Want) (out Snapshot, err error) {
	begun := time.Now()
	if out.Pools, err = s.api.Pools(ctx); err != nil {
		return out, err
	}
	if out.Tenants, err = s.api.Tenants(ctx); err != nil {
		return out, err
	}
	if out.Tasks, err = client.All(s.api.Tasks(ctx, client.TaskQuery{States: []string{"active"}})); err != nil {
		return out, err
	}
	if w.Ended {
		left := endedShown
		for t, err := range s.api.Tasks(ctx, client.TaskQuery{States: terminal(), Newest: true}) {
			if err != nil {
				return out, err
			}
			out.Tasks = append(out.Tasks, t)
			if left--; left == 0 {
				break
			}
		}
	}
	if w.Models {
		var list apitype.ModelList
		list, out.modelsErr = s.api.ModelList(ctx)
		out.ModelGPUs = list.GPUs
	}
	if w.GPUs {
		out.GPUs, err = client.All(s.api.GPUs(ctx, client.GPUQuery{}))
	}
	out.took = time.Since(begun)
	return out, err
}

func terminal() (out []string) {
	for _, s := range work.States() {
		if s.Terminal() {
			out = append(out, string(s))
		}
	}
	return out
}

// Detail is the one of Source.
func (s server) Detail(ctx context.Context, id uint64) (d Detail, err error) {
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

// Events is the one of Source. At first it tells what is kept of the past too: whoever opens
// top wants to know what led to what is seen.
func (s server) Events(ctx context.Context, task, after uint64) iter.Seq2[apitype.Event, error] {
	return s.api.Events(ctx, client.EventQuery{Task: task, After: after, All: after == 0})
}

// Act is the one of Source.
func (s server) Act(ctx context.Context, what Action, id uint64) (apitype.Task, error) {
	if what == Cancel {
		return s.api.Cancel(ctx, id)
	}
	return s.api.Act(ctx, id, string(what))
}
