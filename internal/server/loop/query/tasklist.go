package query

import (
	"iter"
	"slices"
	"strings"
	"time"

	"github.com/gpupool/gpupool/client/apitype"
	"github.com/gpupool/gpupool/internal/core/engine"
	"github.com/gpupool/gpupool/internal/core/work"
)

// maxExplained bounds the cost of explaining why the tasks on a page are queued. It applies separately in two places:
// taskList lists dependencies only in the first maxExplained rows, and addForecasts explains only the first
// maxExplained eligible tasks, since each costs a scan of the pool.
const maxExplained = 100

// Active selects all non-terminal states in a filter.
const Active = "active"

// TaskFilter selects tasks. The tags define the API's query parameters.
type TaskFilter struct {
	State    []string  `query:"state,explode" format:"states" doc:"Only these states, repeated or comma-separated; active means all unfinished ones"`
	Tenant   string    `query:"tenant" maxLength:"128"`
	Pool     string    `query:"pool" maxLength:"128"`
	Name     string    `query:"name" maxLength:"256"`
	Search   string    `query:"search" maxLength:"256" doc:"Words that must all occur in the ID, tenant, user, name or command"`
	Token    string    `query:"token" maxLength:"64" doc:"Only the tasks that the token with this ID has submitted, directly or through other tasks"`
	Order    string    `query:"order" enum:"asc,desc" default:"asc" doc:"Order by ID: oldest or newest first"`
	ID       []uint64  `query:"id,explode" maxItems:"10000" doc:"Only these tasks, repeated; the first task of an array stands for all of it"`
	Since    time.Time `query:"since" doc:"Only tasks that had not ended before this time"`
	Everyone bool      `query:"everyone" doc:"Also other tenants' unfinished tasks, redacted. Only for users of the server's machine, unless queue.private is set"`
	Brief    bool      `query:"brief" doc:"Omit start estimates and the reasons why tasks do not fit, which are costly"`
	OwnFilter

	NamePartition func(*apitype.Task) // set by the API; it needs the labels, which a redacted task lacks
}

// OwnFilter selects the caller's own tasks among those of a tenant.
type OwnFilter struct {
	Mine   bool                  `query:"mine" doc:"Leave out the tasks that other members of the tenant have submitted: other Unix users, tokens or people who sign in"`
	IsMine func(*work.Spec) bool // set by the API
}

func (f OwnFilter) allows(spec *work.Spec) bool { return !f.Mine || f.IsMine == nil || f.IsMine(spec) }

// Tasks returns up to limit matching tasks, plus one if there are more. cursor is the ID of the previous page's
// last task plus one, or 0 for the first page. That holds in both orders: after task 7 the cursor is 8, and the next
// page starts at task 8 in ascending order, or at task 6 in descending order.
func (r Reader) Tasks(scope Scope, f TaskFilter, cursor uint64, limit int) []apitype.Task {
	slices.Sort(f.ID)
	tasks := r.findTasks(scope, f, cursor, limit)
	if !f.Brief {
		r.addForecasts(scope, tasks[:min(len(tasks), limit)])
	}
	for i := range tasks {
		if f.NamePartition != nil {
			f.NamePartition(&tasks[i])
		}
		if !scope.Includes(tasks[i].Tenant) {
			tasks[i] = redacted(tasks[i])
		}
	}
	return tasks
}

func (r Reader) findTasks(scope Scope, f TaskFilter, cursor uint64, limit int) []apitype.Task {
	wanted, words := parseStates(f.State), searchWords(f.Search)
	// A filter by name or token would reveal those of other tenants' tasks.
	showOtherTenants := f.Everyone && f.Name == "" && f.Token == "" && !f.Mine && scope.LocalUser
	st := r.lock()
	defer st.Unlock()
	var found []*engine.Task
	for t := range st.afterCursor(f, cursor) {
		visible := scope.includesTask(t) || showOtherTenants && !t.HasEnded()
		if visible && f.matches(t, wanted) && hasWords(t, words, scope.includesTask(t)) {
			found = append(found, t)
		}
		if len(found) > limit {
			break
		}
	}
	return st.taskList(scope, found, cursor == 0)
}

// afterCursor yields the tasks from the start of a page, in the filter's order. It does not scan earlier pages.
func (st *State) afterCursor(f TaskFilter, cursor uint64) iter.Seq[*engine.Task] {
	switch {
	case f.Order != "desc" && len(f.ID) > 0:
		return st.TasksAfter(idBefore(max(cursor, f.ID[0])))
	case f.Order != "desc":
		return st.TasksAfter(idBefore(cursor))
	case cursor == 0: // the first page in descending order
		return st.TasksBefore(st.LastTask() + 1)
	}
	return st.TasksBefore(idBefore(cursor))
}

// idBefore returns id-1, or 0 for 0. It turns a cursor back into the ID of the previous page's last task, which
// TasksAfter and TasksBefore both exclude.
func idBefore(id uint64) work.TaskID { return work.TaskID(max(id, 1) - 1) }

// taskList converts tasks and adds their queue positions. It fills in only those pending reasons that need no placement
// search.
func (st *State) taskList(scope Scope, tasks []*engine.Task, isFirstPage bool) []apitype.Task {
	out := make([]apitype.Task, len(tasks))
	if isFirstPage {
		st.positions = listedPositions{}
	}
	for i, t := range tasks {
		out[i] = st.taskToAPI(t)
		out[i].Interruption = st.interruptionOf(t)
		switch {
		case t.Eligible(): // It is queued, and waits only for resources or its turn.
			out[i].Position = st.positionOf(t)
			if why := st.WhyBlocked(t); why.Code != "" {
				out[i].Reason = reasonToAPI(why)
			} else if t.GathersGPUs() {
				out[i].Reason = apitype.Reason{Code: string(work.WaitOwnReservation), Message: t.Reservation().Describe(st.Now())}
			} else if t.Reason.Msg == "" {
				out[i].Reason = apitype.Reason{Code: string(work.WaitTurn), Message: "queued; show the task to see why"}
			}
		case t.IsParked() && t.WakeRequested && i < maxExplained:
			out[i].Reason = reasonToAPI(st.ReasonFor(t, scope.viewer()))
		case !t.IsQueued(): // It keeps its stored reason.
		case t.OnHold || t.Deferred || i < maxExplained: // A hold or a future start time is cheap to explain.
			out[i].Reason = reasonToAPI(st.ReasonFor(t, scope.viewer()))
		default: // Listing its dependencies would cost a scan of them.
			out[i].Reason = apitype.Reason{
				Code:    string(work.WaitDependencies),
				Message: "it depends on other tasks; show the task to see which",
			}
		}
	}
	return out
}

// redacted returns the fields of another tenant's task that local users may see. It is an allowlist, so that new
// fields are private by default.
func redacted(t apitype.Task) apitype.Task {
	out := apitype.Task{
		Redacted:          true,
		ID:                t.ID,
		Tenant:            t.Tenant,
		User:              t.User,
		Pool:              t.Pool,
		Priority:          t.Priority,
		Class:             t.Class,
		Request:           t.Request,
		GPUs:              t.GPUs,
		Gang:              t.Gang,
		Kind:              t.Kind,
		Kinds:             t.Kinds,
		Partition:         t.Partition,
		AwaitsMaintenance: t.AwaitsMaintenance,
		CPUs:              t.CPUs,
		MemoryMiB:         t.MemoryMiB,
		State:             t.State,
		Reason:            apitype.Reason{Code: t.Reason.Code, Message: strings.ReplaceAll(t.Reason.Code, "_", " ")},
		Held:              t.Held,
		Position:          t.Position,
		Submitted:         t.Submitted,
		Begin:             t.Begin,
		Started:           t.Started,
		RunSeconds:        t.RunSeconds,
		MaxRuntime:        t.MaxRuntime,
		RunsUntil:         t.RunsUntil,
		ExpectedStart:     t.ExpectedStart,
		ExpectedStartLate: t.ExpectedStartLate,
		StartBy:           t.StartBy,
		Interruption:      t.Interruption,
		MayStartSooner:    t.MayStartSooner,
		ExpiresFirst:      t.ExpiresFirst,
		Array:             t.Array,
		Index:             t.Index,
		Size:              t.Size,
		ArraySpec:         t.ArraySpec,
	}
	for _, m := range t.Members {
		out.Members = append(out.Members, apitype.Member{Member: m.Member, Host: m.Host, Phase: m.Phase, Slices: []apitype.Slice{}})
	}
	return out
}

func (f *TaskFilter) matches(t *engine.Task, wanted map[work.State]bool) bool {
	return (len(wanted) == 0 || wanted[t.State]) &&
		matches(f.Tenant, t.Tenant()) &&
		matches(f.Pool, t.Spec.Pool) &&
		matches(f.Name, t.Spec.Name) &&
		matches(f.Token, t.Spec.ByToken) &&
		f.allows(t.Spec) &&
		(len(f.ID) == 0 || f.hasID(t.ID) || t.Array != 0 && f.hasID(t.Array)) && // it or its array is listed
		(t.Ended == 0 || !t.Ended.Std().Before(f.Since)) // it had not ended before Since
}

// hasID reports whether the filter lists an ID. The list must be sorted.
func (f *TaskFilter) hasID(id work.TaskID) bool {
	_, found := slices.BinarySearch(f.ID, uint64(id))
	return found
}

// parseStates converts a list of states, which the API has validated, to a set.
func parseStates(filter []string) map[work.State]bool {
	words := strings.Split(strings.Join(filter, ","), ",")
	out := map[work.State]bool{}
	for _, st := range work.States() {
		if slices.Contains(words, string(st)) || !st.Terminal() && slices.Contains(words, Active) {
			out[st] = true
		}
	}
	return out
}

// addForecasts adds the expected start to the eligible tasks, and a detailed reason to the first maxExplained of them.
// It takes the lock separately for each costly step, so that commits can proceed in between.
func (r Reader) addForecasts(scope Scope, tasks []apitype.Task) {
	starts := map[string]map[work.TaskID]engine.StartEstimate{}
	eligible := 0
	for i := range tasks {
		t := &tasks[i]
		if t.Position == 0 { // Only eligible tasks have a queue position.
			continue
		}
		eligible++
		if eligible <= maxExplained {
			if why := r.whyQueued(scope, work.TaskID(t.ID)); why.Code != "" {
				t.Reason = reasonToAPI(why)
			}
		}
		if _, done := starts[t.Pool]; !done {
			starts[t.Pool] = r.EstimateStarts(t.Pool)
		}
		setExpectedStart(t, starts[t.Pool][work.TaskID(t.ID)])
	}
}

// whyQueued returns the reason why a task has not started, or the zero value if it is not queued.
func (r Reader) whyQueued(scope Scope, id work.TaskID) work.Reason {
	st := r.lock()
	defer st.Unlock()
	if t := st.Task(id); t != nil && t.IsQueued() {
		return st.ReasonFor(t, scope.viewer())
	}
	return work.Reason{}
}

// EstimateStarts estimates when the queued tasks of a pool will start.
func (r Reader) EstimateStarts(pool string) map[work.TaskID]engine.StartEstimate {
	st := r.lock()
	defer st.Unlock()
	return st.EstimateStarts(pool)
}
