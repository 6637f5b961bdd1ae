package top

import (
	"cmp"
	"fmt"
	"slices"
	"strings"

	"github.com/gpupool/gpupool/client/apitype"
	"github.com/gpupool/gpupool/internal/cli/format"
)

// filter selects the tasks and GPUs to show.
type filter struct {
	text   string // lower case
	tenant string
	pool   string
	state  int // index into stateFilters
}

// stateFilters returns the state filters in the order that the f key cycles through them.
func stateFilters() []string {
	return []string{"active", "queued", "running", "parked", "ended", "all"}
}

func (f filter) stateName() string { return stateFilters()[f.state] }

// wantsEnded reports whether ended tasks are needed.
func (f filter) wantsEnded() bool { return f.stateName() == "ended" || f.stateName() == "all" }

func (f filter) matchesTask(t apitype.Task) bool {
	switch s := f.stateName(); {
	case s == "all": // Every state matches.
	case s == "active" && t.Terminal(),
		s == "ended" && !t.Terminal(),
		s != "active" && s != "ended" && t.State != s: // s names one state.
		return false
	}
	if f.tenant != "" && t.Tenant != f.tenant || f.pool != "" && t.Pool != f.pool {
		return false
	}
	return f.text == "" || anyContains(f.text, fmt.Sprint(t.ID), t.Name, t.Tenant, t.Pool, t.State, t.Request, strings.Join(t.Command, " "))
}

func (f filter) matchesGPU(g apitype.GPU) bool {
	if f.pool != "" && g.Pool != f.pool {
		return false
	}
	ofTenant := func(h apitype.Holding) bool { return h.Tenant == f.tenant }
	if f.tenant != "" && !slices.ContainsFunc(g.Holders, ofTenant) {
		return false
	}
	if f.text == "" || anyContains(f.text, fmt.Sprint(g.GPU), g.Host, g.Model, g.Pool, g.Health, g.Mode) {
		return true
	}
	return slices.ContainsFunc(g.Holders, func(h apitype.Holding) bool { return anyContains(f.text, h.Tenant, h.Name, fmt.Sprint(h.Task)) })
}

func anyContains(text string, fields ...string) bool {
	return slices.ContainsFunc(fields, func(s string) bool { return strings.Contains(strings.ToLower(s), text) })
}

// describe lists the active filters, or returns "" if there are none.
func (f filter) describe() string {
	var out []string
	if f.state > 0 {
		out = append(out, "state "+f.stateName())
	}
	if f.tenant != "" {
		out = append(out, "tenant "+f.tenant)
	}
	if f.pool != "" {
		out = append(out, "pool "+f.pool)
	}
	if f.text != "" {
		out = append(out, fmt.Sprintf("%q", f.text))
	}
	return strings.Join(out, ", ")
}

// sorting is the order of the task list.
type sorting struct {
	by       int // index into orders
	reversed bool
}

type order struct {
	name    string
	compare func(a, b apitype.Task) int
}

func orders() []order {
	return []order{
		{"task", func(a, b apitype.Task) int { return 0 }}, // refilter breaks ties by ID.
		{"state", func(a, b apitype.Task) int { return cmp.Compare(a.State, b.State) }},
		{"tenant", func(a, b apitype.Task) int { return cmp.Compare(a.Tenant, b.Tenant) }},
		{"name", func(a, b apitype.Task) int { return cmp.Compare(a.Name, b.Name) }},
		{"start", func(a, b apitype.Task) int { return cmp.Compare(startKey(a), startKey(b)) }},
	}
}

// startKey sorts tasks by their actual or expected start. Tasks with neither come last.
func startKey(t apitype.Task) int64 {
	switch {
	case t.Started != nil:
		return t.Started.UnixNano()
	case t.ExpectedStart != nil:
		return t.ExpectedStart.UnixNano()
	}
	return 1<<63 - 1
}

func (s sorting) describe() string {
	if s.reversed {
		return orders()[s.by].name + ", reversed"
	}
	return orders()[s.by].name
}

// refilter rebuilds the filtered and sorted lists. The cursor stays on its task.
func (m *model) refilter() {
	c := &m.cursors[tasksTab]
	var selected uint64
	if c.row < len(m.tasks) {
		selected = m.tasks[c.row].ID
	}
	m.tasks = matching(m.tasks[:0], m.snap.Tasks, m.filter.matchesTask)
	compare := orders()[m.sort.by].compare
	slices.SortFunc(m.tasks, func(a, b apitype.Task) int { return cmp.Or(compare(a, b), cmp.Compare(a.ID, b.ID)) })
	if m.sort.reversed {
		slices.Reverse(m.tasks)
	}
	m.sweeps = nil
	if m.filter.text == "" && m.filter.state == 0 { // A search or a state filter lists single tasks.
		m.tasks, m.sweeps = format.FoldSweeps(m.tasks)
	}
	if at := slices.IndexFunc(m.tasks, func(t apitype.Task) bool { return t.ID == selected }); at >= 0 {
		c.top += at - c.row // Keep the task on the same screen line.
		c.row = at
	}
	m.gpus = matching(m.gpus[:0], m.snap.GPUs, m.filter.matchesGPU)
	m.modelMemory = modelMemoryRows(m.snap, m.filter.text)
}

// matching appends the values for which keep returns true to buffer, which must be empty and is reused to avoid
// allocation.
func matching[T any](buffer, values []T, keep func(T) bool) []T {
	return slices.DeleteFunc(append(buffer, values...), func(v T) bool { return !keep(v) })
}

// nextName cycles a filter through the names of a list. The empty name, which means all, follows the last.
func nextName[T any](current string, list []T, name func(T) string) string {
	i := slices.IndexFunc(list, func(x T) bool { return name(x) == current })
	// i is -1 for the empty name, which the first name follows, and for a name that has left the list.
	if i+1 == len(list) || i < 0 && current != "" {
		return ""
	}
	return name(list[i+1])
}
