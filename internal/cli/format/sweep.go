package format

import (
	"fmt"
	"slices"
	"strings"

	"github.com/gpupool/gpupool/client/apitype"
)

// Sweeps holds the listed tasks of each array that is folded into one row, by array ID. Its methods format a row.
type Sweeps map[uint64][]*apitype.Task

// FoldSweeps keeps one row for each array, in the place of its first task. The row is that of its first running task,
// or else of the first that has not ended.
func FoldSweeps(tasks []apitype.Task) (rows []apitype.Task, sweeps Sweeps) {
	if !slices.ContainsFunc(tasks, func(t apitype.Task) bool { return t.Array != 0 }) {
		return tasks, nil
	}
	sweeps, rowOf := Sweeps{}, map[uint64]int{}
	for i, t := range tasks {
		if sweeps[t.Array] == nil {
			rowOf[t.Array], rows = len(rows), append(rows, t)
		} else if row := &rows[rowOf[t.Array]]; t.State == "running" && row.State != "running" || row.Terminal() && !t.Terminal() {
			*row = t
		}
		if t.Array != 0 {
			sweeps[t.Array] = append(sweeps[t.Array], &tasks[i])
		}
	}
	return rows, sweeps
}

// Ref is TaskRef, or 12[0-39] for a folded array.
func (s Sweeps) Ref(t apitype.Task) string {
	if len(s[t.Array]) < 2 {
		return TaskRef(t)
	}
	return ArrayRef(t)
}

// ArrayRef names the whole array of a task, as in 12[0-39]. Every command accepts it.
func ArrayRef(t apitype.Task) string {
	return fmt.Sprintf("%d[%s]", t.Array, Truncate(t.ArraySpec, 16))
}

// State is a task's state, or the counts of a folded array, such as "4 running, 36 queued".
func (s Sweeps) State(t apitype.Task) string {
	if len(s[t.Array]) < 2 {
		return t.State
	}
	var states []string
	counts := map[string]int{}
	for _, x := range s[t.Array] {
		state := x.State
		if x.Held {
			state = "held"
		}
		if counts[state]++; counts[state] == 1 {
			states = append(states, state)
		}
	}
	for i, state := range states {
		states[i] = fmt.Sprint(counts[state], " ", state)
	}
	return strings.Join(states, ", ")
}

// Placement is the function of that name, for all tasks of a folded array.
func (s Sweeps) Placement(t apitype.Task) string {
	if len(s[t.Array]) > 1 {
		if t.Terminal() {
			return whyArrayEnded(s[t.Array])
		}
		t.Members, t.Exit = nil, nil
		for _, x := range s[t.Array] {
			t.Members = append(t.Members, x.Members...)
		}
	}
	return Placement(t)
}

// whyArrayEnded gives the reason of an array's first failed task, or else of the first that did not succeed. It names
// that task unless the other unsuccessful tasks ended alike.
func whyArrayEnded(tasks []*apitype.Task) string {
	unsuccessful := slices.DeleteFunc(slices.Clone(tasks), func(t *apitype.Task) bool { return t.State == "succeeded" })
	if len(unsuccessful) == 0 {
		return ""
	}
	first := unsuccessful[max(slices.IndexFunc(unsuccessful, func(t *apitype.Task) bool { return t.State == "failed" }), 0)]
	why := whyEnded(*first)
	if slices.ContainsFunc(unsuccessful, func(t *apitype.Task) bool { return whyEnded(*t) != why }) {
		return TaskRef(*first) + ": " + why
	}
	return why
}
