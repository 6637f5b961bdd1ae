package query

import (
	"cmp"
	"fmt"
	"math"
	"slices"
	"strings"

	"github.com/gpupool/gpupool/client/apitype"
	"github.com/gpupool/gpupool/internal/core/engine"
	"github.com/gpupool/gpupool/internal/core/work"
)

// OverviewFilter selects the tasks of an overview. The tags define the API's query parameters.
type OverviewFilter struct {
	State  []string    `query:"state,explode" format:"states" doc:"Only these states, repeated or comma-separated; active means all unfinished ones"`
	Tenant string      `query:"tenant" maxLength:"128"`
	Pool   string      `query:"pool" maxLength:"128"`
	Search string      `query:"search" maxLength:"256" doc:"Words that must all occur in the ID, tenant, user, name or command"`
	Array  work.TaskID `query:"array" doc:"Only the tasks of this array, each in a row of its own"`
	Limit  int         `query:"limit" minimum:"1" maximum:"1000" default:"25" doc:"Most rows in each list; it has fewer if they exceed 4 MiB"`
	OwnFilter
}

// foldedList collects the rows of one list of an overview.
type foldedList struct {
	rows  []foldedRow
	index map[work.TaskID]int // the row of each array
	tasks int
}

type foldedRow struct {
	first *engine.Task
	order int64 // Lower comes first.
	count int

	held, parked int
}

func (row *foldedRow) add(t *engine.Task) {
	row.count++
	if t.IsQueued() && t.OnHold {
		row.held++
	}
	if t.IsParked() {
		row.parked++
	}
}

func (l *foldedList) add(t *engine.Task, order int64, fold bool) {
	l.tasks++
	if i, found := l.index[t.Array]; found {
		row := &l.rows[i]
		row.add(t)
		if order < row.order {
			row.first, row.order = t, order
		}
		return
	}
	if fold && t.Array != 0 {
		l.index[t.Array] = len(l.rows)
	}
	row := foldedRow{first: t, order: order}
	row.add(t)
	l.rows = append(l.rows, row)
}

// Overview lists the heads of the running, queued and ended tasks. It costs one pass over all retained tasks, and
// converts only those that it returns.
func (r Reader) Overview(scope Scope, f OverviewFilter) apitype.TaskOverview {
	out := r.foldTasks(scope, f)
	queued := make([]apitype.Task, len(out.Queued.Rows))
	for i, row := range out.Queued.Rows {
		queued[i] = row.Task
	}
	r.addForecasts(scope, queued)
	for i, t := range queued {
		out.Queued.Rows[i].Task = t
	}
	for _, rows := range [][]apitype.TaskRow{out.Running.Rows, out.Queued.Rows} {
		for i, row := range rows {
			if !scope.Includes(row.Task.Tenant) {
				rows[i] = apitype.TaskRow{Task: redacted(row.Task), Count: row.Count, Held: row.Held, Parked: row.Parked}
			}
		}
	}
	return out
}

func (r Reader) foldTasks(scope Scope, f OverviewFilter) apitype.TaskOverview {
	newList := func() *foldedList { return &foldedList{index: map[work.TaskID]int{}} }
	running, queued, ended := newList(), newList(), newList()
	selects, fold := f.selector(scope), f.Array == 0
	positions := map[string]map[work.TaskID]int{}
	st := r.lock()
	defer st.Unlock()
	for t := range st.TasksAfter(0) {
		switch pool := t.Spec.Pool; {
		case !selects(t):
		case t.HasEnded():
			ended.add(t, -int64(t.RealEnd()), fold)
		case !t.IsQueued() && scope.includesTask(t):
			running.add(t, -int64(t.ID), fold)
		case !t.IsQueued():
			running.add(t, math.MaxInt64-int64(t.ID), fold)
		case !st.AboveFloor(t): // Such a model worker only takes what nobody wants, so it does not count as queued.
			if positions[pool] == nil {
				positions[pool] = st.Positions(pool)
			}
			queued.add(t, cmp.Or(int64(positions[pool][t.ID]), math.MaxInt64), fold)
		}
	}
	return apitype.TaskOverview{Running: st.headOf(scope, running, f.Limit), Queued: st.headOf(scope, queued, f.Limit), Ended: st.headOf(scope, ended, f.Limit)}
}

// selector returns a function that reports whether a task is visible and matches the filter.
func (f OverviewFilter) selector(scope Scope) func(*engine.Task) bool {
	basic, states := TaskFilter{Tenant: f.Tenant, Pool: f.Pool, OwnFilter: f.OwnFilter}, parseStates(f.State)
	words := searchWords(f.Search)
	return func(t *engine.Task) bool {
		own := scope.includesTask(t)
		visible := own || scope.WholeQueue && !f.Mine && !t.HasEnded()
		return visible && (f.Array == 0 || t.Array == f.Array) && basic.matches(t, states) && hasWords(t, words, own)
	}
}

func searchWords(search string) []string { return strings.Fields(strings.ToLower(search)) }

// hasWords searches a name and a command only for their owner, because a match would reveal them.
func hasWords(t *engine.Task, words []string, own bool) bool {
	if len(words) == 0 {
		return true
	}
	fields := []string{fmt.Sprint("#", t.ID), t.Tenant()}
	if t.Spec.User != nil {
		fields = append(fields, t.Spec.User.Name)
	}
	if own {
		fields = append(append(fields, t.Spec.Name), t.Spec.Command...)
	}
	text := strings.ToLower(strings.Join(fields, " "))
	return !slices.ContainsFunc(words, func(word string) bool { return !strings.Contains(text, word) })
}

func (st *State) headOf(scope Scope, l *foldedList, limit int) apitype.TaskRows {
	slices.SortFunc(l.rows, func(a, b foldedRow) int {
		return cmp.Or(cmp.Compare(a.order, b.order), cmp.Compare(a.first.ID, b.first.ID))
	})
	head := make([]*engine.Task, min(limit, len(l.rows)))
	for i := range head {
		head[i] = l.rows[i].first
	}
	out := apitype.TaskRows{Rows: []apitype.TaskRow{}, Tasks: l.tasks, More: len(l.rows) - len(head)}
	progress := map[work.TaskID]*apitype.Progress{}
	for i, task := range st.taskList(scope, head, true /* isFirstPage */) {
		array := head[i].Array
		if array != 0 && progress[array] == nil {
			progress[array] = st.arrayProgress(head[i])
		}
		row := l.rows[i]
		out.Rows = append(out.Rows, apitype.TaskRow{Task: task, Count: row.count, Held: row.held, Parked: row.parked, Progress: progress[array]})
	}
	return out
}

// NextGPU says when a tenant would get one more GPU of a pool.
func (r Reader) NextGPU(pool, tenant string) apitype.NextGPU {
	st := r.lock()
	defer st.Unlock()
	next := st.NextGPU(pool, tenant)
	out := apitype.NextGPU{Pool: pool, Available: next.Available, Guaranteed: next.Guaranteed, Ahead: next.Ahead}
	out.EndsBy, out.Kinds = OptionalTime(next.EndsBy), next.Kinds
	if next.Blocked.Code != "" {
		out.Blocked = new(reasonToAPI(next.Blocked))
	}
	if out.Available == 0 {
		out.Start, out.StartBy, out.MayStartSooner = expectedStart(next.Start), knownTime(next.Start.AtLatest), next.Start.MaybeSooner
		out.NoneInService = st.hasOnlyUnusableGPUs(pool)
	}
	return out
}

// hasOnlyUnusableGPUs is false for a pool without GPUs.
func (st *State) hasOnlyUnusableGPUs(pool string) (found bool) {
	states := st.GPUStates()
	for _, g := range st.GPUs() {
		if g.Removed() || st.Hosts()[g.Host].Pool != pool {
			continue
		}
		if state, _ := states.Of(g.Number); state != engine.GPUUnusable {
			return false
		}
		found = true
	}
	return found
}

// UseHistory returns a task's GPU use over time.
func (r Reader) UseHistory(scope Scope, id work.TaskID) (apitype.UseHistory, error) {
	st := r.lock()
	defer st.Unlock()
	if _, err := st.findTask(scope, id); err != nil {
		return apitype.UseHistory{}, err
	}
	return st.Use.Of(id), nil
}
