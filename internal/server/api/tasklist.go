package api

import (
	"context"
	"iter"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/gpupool/gpupool/client/apitype"
	"github.com/gpupool/gpupool/internal/core/engine"
	"github.com/gpupool/gpupool/internal/core/work"
)

// explained limits the queued tasks of a page that get a detailed reason. Each costs a scan of the pool.
const explained = 100

// activeState selects all non-terminal states in a filter.
const activeState = "active"

type taskQuery struct {
	PageQuery
	State    []string  `query:"state,explode" format:"states" doc:"Only these states, repeated or comma-separated; active means all unfinished ones"`
	Tenant   string    `query:"tenant" maxLength:"128"`
	Pool     string    `query:"pool" maxLength:"128"`
	Name     string    `query:"name" maxLength:"256"`
	Order    string    `query:"order" enum:"asc,desc" default:"asc" doc:"Order by ID: oldest or newest first"`
	ID       []uint64  `query:"id,explode" maxItems:"10000" doc:"Only these tasks, repeated; the first task of an array stands for all of it"`
	Since    time.Time `query:"since" doc:"Only tasks that had not ended before this time"`
	Everyone bool      `query:"everyone" doc:"Also other tenants' unfinished tasks, redacted. Only for users of the server's machine, unless queue.private is set"`
	Brief    bool      `query:"brief" doc:"Omit start estimates and the reasons why tasks do not fit, which are costly"`
}

func (s *taskAPI) listTasks(ctx context.Context, in *taskQuery) (*answer[apitype.Page[apitype.Task]], error) {
	slices.Sort(in.ID)
	wanted, c := states(in.State), who(ctx)
	// A filter by name would reveal the names of other tenants' tasks.
	others := in.Everyone && in.Name == "" && c.User != nil && !s.cfg.PrivateQueue
	var items []apitype.Task
	s.read(func(v view) {
		var found []*engine.Task
		for t := range in.afterCursor(v.Engine) {
			if (c.owns(t.Spec.Tenant) || others && !t.State.Terminal()) && in.matches(t, wanted) {
				found = append(found, t)
			}
			if len(found) > in.Limit {
				break
			}
		}
		items = v.taskList(found)
	})
	page := pageOf(items, in.Limit, func(t apitype.Task) string { return strconv.FormatUint(t.ID, 10) })
	if !in.Brief {
		s.explainPage(page.Body.Items)
		s.estimatePage(page.Body.Items)
	}
	nameWorker := s.workerNamer()
	for i, t := range page.Body.Items {
		if c.owns(t.Tenant) {
			nameWorker(&page.Body.Items[i])
		} else {
			page.Body.Items[i] = redacted(t)
		}
	}
	return page, nil
}

// taskList shows tasks with their queue positions, and with the reasons that cost no placement search.
func (v view) taskList(tasks []*engine.Task) []apitype.Task {
	out := make([]apitype.Task, len(tasks))
	positions := map[string]map[work.TaskID]int{}
	for i, t := range tasks {
		out[i] = v.task(t)
		switch pool := t.Spec.Pool; {
		case t.Eligible():
			if positions[pool] == nil {
				positions[pool] = v.Positions(pool)
			}
			out[i].Position = positions[pool][t.ID]
			if why := v.WhyBlocked(t); why.Code != "" {
				out[i].Reason = reason(why)
			} else if t.Reason.Msg == "" {
				out[i].Reason = apitype.Reason{Code: string(work.WaitTurn), Message: "queued; show the task to see why"}
			}
		case t.State != work.Queued:
		case t.Held || t.Deferred || i < explained:
			out[i].Reason = reason(v.Why(t))
		default: // Listing its dependencies would cost a scan of them.
			out[i].Reason = apitype.Reason{Code: string(work.WaitAfter), Message: "it depends on other tasks; show the task to see which"}
		}
	}
	return out
}

// redacted returns the fields of another tenant's task that local users may see. It is an allowlist, so that new
// fields are private by default.
func redacted(t apitype.Task) apitype.Task {
	out := apitype.Task{
		Redacted: true, ID: t.ID, Tenant: t.Tenant, User: t.User, Pool: t.Pool, Priority: t.Priority, Class: t.Class,
		Request: t.Request, GPUs: t.GPUs, Gang: t.Gang, CPUs: t.CPUs, MemoryMiB: t.MemoryMiB,
		State: t.State, Reason: apitype.Reason{Code: t.Reason.Code, Message: strings.ReplaceAll(t.Reason.Code, "_", " ")}, Held: t.Held, Position: t.Position,
		Submitted: t.Submitted, Begin: t.Begin, Started: t.Started, RunSeconds: t.RunSeconds, MaxRuntime: t.MaxRuntime, RunsUntil: t.RunsUntil,
		ExpectedStart: t.ExpectedStart, ExpectedStartLate: t.ExpectedStartLate, Array: t.Array, Index: t.Index, Size: t.Size, ArraySpec: t.ArraySpec,
	}
	for _, m := range t.Members {
		out.Members = append(out.Members, apitype.Member{Member: m.Member, Host: m.Host, Phase: m.Phase, Slices: []apitype.Slice{}})
	}
	return out
}

// afterCursor yields the tasks behind the cursor, in the order of the query. A page does not cost more
// for the tasks before it.
func (q *taskQuery) afterCursor(e *engine.Engine) iter.Seq[*engine.Task] {
	cursor := work.TaskID(max(q.first(), 1) - 1)
	switch {
	case q.Order != "desc" && len(q.ID) > 0:
		return e.TasksAfter(max(cursor, work.TaskID(max(q.ID[0], 1)-1)))
	case q.Order != "desc":
		return e.TasksAfter(cursor)
	case q.After == "":
		return e.TasksBefore(e.LastTask() + 1)
	}
	return e.TasksBefore(cursor)
}

func (q *taskQuery) matches(t *engine.Task, wanted map[work.State]bool) bool {
	return (len(wanted) == 0 || wanted[t.State]) && (q.Tenant == "" || q.Tenant == t.Spec.Tenant) &&
		(q.Pool == "" || q.Pool == t.Spec.Pool) && (q.Name == "" || q.Name == t.Spec.Name) &&
		(len(q.ID) == 0 || q.names(t.ID) || t.Array != 0 && q.names(t.Array)) &&
		(t.Ended == 0 || !t.Ended.Std().Before(q.Since))
}

// names reports whether the query lists an ID. The list must be sorted.
func (q *taskQuery) names(id work.TaskID) bool {
	_, found := slices.BinarySearch(q.ID, uint64(id))
	return found
}

// states reads a filter, whose format allows only known words. An empty one matches all states.
func states(filter []string) map[work.State]bool {
	words, out := strings.Split(strings.Join(filter, ","), ","), map[work.State]bool{}
	for _, st := range work.States() {
		if slices.Contains(words, string(st)) || !st.Terminal() && slices.Contains(words, activeState) {
			out[st] = true
		}
	}
	return out
}

// explainPage works out why the first eligible tasks of a page do not start. It takes the lock for
// each, so that the writer gets its turn between them.
func (s *taskAPI) explainPage(tasks []apitype.Task) {
	for i, n := 0, 0; i < len(tasks) && n < explained; i++ {
		t := &tasks[i]
		if t.Position == 0 {
			continue
		}
		n++
		s.host.Read(func(e *engine.Engine) {
			if x := e.Task(work.TaskID(t.ID)); x != nil && x.State == work.Queued {
				t.Reason = reason(e.Why(x))
			}
		})
	}
}

// estimatePage says when the eligible tasks of a page are expected to start: worked out
// once for each pool, whatever the number of tasks.
func (s *taskAPI) estimatePage(tasks []apitype.Task) {
	starts := map[string]map[work.TaskID]engine.Start{}
	for i := range tasks {
		t := &tasks[i]
		if t.Position == 0 {
			continue
		}
		if _, done := starts[t.Pool]; !done {
			s.host.Read(func(e *engine.Engine) { starts[t.Pool] = e.Starts(t.Pool) })
		}
		setExpectedStart(t, starts[t.Pool][work.TaskID(t.ID)])
	}
}
