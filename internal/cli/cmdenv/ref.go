package cmdenv

import (
	"cmp"
	"context"
	"fmt"
	"iter"
	"slices"
	"strconv"
	"strings"
	"unicode"

	"github.com/spf13/cobra"

	"github.com/gpupool/gpupool/client"
	"github.com/gpupool/gpupool/client/apitype"
	"github.com/gpupool/gpupool/internal/cli/format"
	"github.com/gpupool/gpupool/internal/core/work"
)

// TaskRef is a task argument: an ID (17), an index of an array (12[3]), several of them (12[0-39]), or a name (train).
// Slurm's forms (12_3, 12_[0-39]) mean the same.
type TaskRef struct {
	id       uint64
	index    int
	indexed  bool
	name     string
	shown    bool        // name may be one that is only displayed; see ParseShownRef
	indices  *work.Array // several indices; Expand replaces such a reference
	whole    bool        // all of array id
	resolved uint64      // the task's ID, if Expand has found it
}

// ParseRef parses a reference to a task.
func ParseRef(s string) (TaskRef, error) {
	number, inner := work.SplitTaskRef(s)
	id, _ := strconv.ParseUint(number, 10, 64)
	isID := id != 0 && fmt.Sprint(id) == number // The round trip rejects forms such as 017.
	if isID && inner == "" {
		return TaskRef{id: id}, nil
	}
	if !strings.Contains(s, "[") && strings.ContainsFunc(s, unicode.IsLetter) {
		return TaskRef{name: s}, nil
	}
	if isID {
		if n, err := strconv.ParseUint(inner, 10, 31); err == nil {
			return TaskRef{id: id, index: int(n), indexed: true}, nil
		}
		if inner == work.AllIndices {
			return TaskRef{id: id, whole: true}, nil
		}
		if indices, err := work.ParseArray(inner); err == nil {
			return TaskRef{id: id, indices: &indices}, nil
		}
	}
	return TaskRef{}, Usagef("expected a task ID or name, such as 17, 12[3] for an array task, or 12[0-9], got %q: gpupool ps lists them", s)
}

// Expand replaces each reference to several indices by one to their array if they are all of it, and otherwise by one
// for each index.
func Expand(ctx context.Context, api *client.Client, refs []TaskRef) (out []TaskRef, err error) {
	for _, r := range refs {
		if r.indices == nil {
			out = append(out, r)
			continue
		}
		id, array, err := arrayOf(ctx, api, r.id)
		if err != nil {
			return nil, err
		}
		var each []TaskRef
		for i := range r.indices.Size() {
			position, err := positionIn(id, array, r.indices.Index(i))
			if err != nil {
				return nil, err
			}
			each = append(each, TaskRef{id: id, index: r.indices.Index(i), indexed: true, resolved: id + position})
		}
		if len(each) == array.Size() {
			each = []TaskRef{{id: id, whole: true}}
		}
		out = append(out, each...)
	}
	return out, nil
}

// arrayOf returns the ID and the indices of a task's array.
func arrayOf(ctx context.Context, api *client.Client, id uint64) (uint64, work.Array, error) {
	t, err := api.Task(ctx, id)
	if err != nil {
		return 0, work.Array{}, err
	}
	array, err := work.ParseArray(t.ArraySpec)
	if t.Array == 0 || err != nil {
		return 0, array, fmt.Errorf("task %d is not part of an array: use %d", id, id)
	}
	return t.Array, array, nil
}

func positionIn(id uint64, array work.Array, index int) (uint64, error) {
	position, ok := array.Position(index)
	if !ok {
		return 0, fmt.Errorf("array %d has no index %d: its indices are %s", id, index, array)
	}
	return uint64(position), nil
}

// HasAllIndices reports whether r names an array by all of its indices, as ps prints it. r must have passed Expand.
func (r TaskRef) HasAllIndices() bool { return r.whole }

// ResolveOne is Resolve for a command that takes one task. Of several, it takes the first that runs, or else the first
// that has not ended, and says so.
func (env *Env) ResolveOne(ctx context.Context, api *client.Client, r TaskRef) (uint64, error) {
	if r.indices == nil && !r.whole {
		return r.Resolve(ctx, api)
	}
	refs, err := Expand(ctx, api, []TaskRef{r})
	if err != nil {
		return 0, err
	}
	tasks, err := client.All(api.Tasks(ctx, client.TaskQuery{IDs: []uint64{refs[0].id}, Brief: true}))
	if err != nil {
		return 0, err
	}
	if !refs[0].whole {
		tasks = slices.DeleteFunc(tasks, func(t apitype.Task) bool {
			_, named := r.indices.Position(*t.Index)
			return !named
		})
	}
	rows, _ := format.FoldSweeps(tasks)
	if len(rows) == 0 {
		return refs[0].Resolve(ctx, api)
	}
	env.PrintErrf("this command takes one task: using %s\n", format.TaskRef(rows[0]))
	return rows[0].ID, nil
}

// ParseRefs parses all references, so that a typo is reported before any request is sent.
func ParseRefs(args []string) ([]TaskRef, error) { return parseEach(args, ParseRef) }

// ParseShownRefs is ParseRefs with ParseShownRef.
func ParseShownRefs(args []string) ([]TaskRef, error) { return parseEach(args, ParseShownRef) }

func parseEach(args []string, parse func(string) (TaskRef, error)) ([]TaskRef, error) {
	var out []TaskRef
	for _, s := range args {
		r, err := parse(s)
		if err != nil {
			return nil, err
		}
		out = append(out, r)
	}
	return out, nil
}

// Resolve returns the task's ID. An array task's ID is the array's ID plus the position of its index. A
// reference to several indices must have passed Expand.
func (r TaskRef) Resolve(ctx context.Context, api *client.Client) (uint64, error) {
	if r.name != "" {
		id, err := findByName(ctx, api, r.name, r.shown)
		if err != nil {
			return 0, err
		}
		r.id = id
	}
	if !r.indexed || r.resolved != 0 {
		return cmp.Or(r.resolved, r.id), nil
	}
	id, array, err := arrayOf(ctx, api, r.id)
	if err != nil {
		return 0, err
	}
	position, err := positionIn(id, array, r.index)
	return id + position, err
}

// IsWholeArray reports whether r, which resolves to t, refers to t's whole array. That is the case if r is the array's
// ID or name, without an index.
func (r TaskRef) IsWholeArray(t apitype.Task) bool {
	return t.Array != 0 && !r.indexed && (t.ID == t.Array || r.name != "")
}

// IsFirstIndex reports whether r, which resolves to id, names the index whose task has the array's own ID.
func (r TaskRef) IsFirstIndex(id uint64) bool { return r.indexed && r.id >= id }

// NamesWholeArray reports whether r, if it is of an array, is its name or all of its indices.
func (r TaskRef) NamesWholeArray() bool { return r.whole || r.name != "" && !r.indexed }

// Select returns the tasks to which a change applies. An array's name or all of its indices select its unfinished tasks,
// and any other reference only id, to which it resolves.
func (r TaskRef) Select(ctx context.Context, api *client.Client, id uint64) (ids []uint64, err error) {
	if r.NamesWholeArray() {
		var tasks []apitype.Task
		tasks, err = client.All(api.Tasks(ctx, client.TaskQuery{IDs: []uint64{id}, States: []string{"active"}, Brief: true}))
		for _, t := range tasks {
			ids = append(ids, t.ID)
		}
	}
	if len(ids) == 0 {
		ids = append(ids, id)
	}
	return ids, err
}

// tasksNamed yields the caller's own tasks of a name, newest first. Only if there is none does it yield those of the
// tenant's other members.
func tasksNamed(ctx context.Context, api *client.Client, tenant, name string) iter.Seq2[apitype.Task, error] {
	return func(yield func(apitype.Task, error) bool) {
		q := client.TaskQuery{Tenant: tenant, Name: name, Newest: true, Mine: true}
		found := false
		for t, err := range api.Tasks(ctx, q) {
			found = true
			if !yield(t, err) {
				return
			}
		}
		if !found {
			q.Mine = false
			api.Tasks(ctx, q)(yield)
		}
	}
}

// findByName returns the unfinished task with a name, or else the latest that had it. Several unfinished tasks are an
// error, unless they form one array. It searches only the caller's own tenant, even for an admin, so that
// cancelling a common name cannot hit another tenant's task.
func findByName(ctx context.Context, api *client.Client, name string, orShown bool) (uint64, error) {
	me, err := api.Whoami(ctx)
	if err != nil {
		return 0, err
	}

	// Find the best match, and collect the unfinished matches to tell whether the name is ambiguous.
	var active []string         // the unfinished matches, for the error message
	var matchID uint64          // the newest unfinished match, or else the newest match
	const noArray = 0           // Task.Array of a task outside any array
	arrays := map[uint64]bool{} // the arrays of the unfinished matches

	for t, err := range tasksNamed(ctx, api, me.Pays, name) {
		if err != nil {
			return 0, err
		}
		if !t.Terminal() {
			active = append(active, format.TaskRef(t))
			arrays[t.Array] = true
		}

		// The list is newest first. Take its first task, and replace that with the first unfinished one.
		if matchID == 0 || (!t.Terminal() && len(active) == 1) {
			matchID = t.ID
		}

		// Stop once the name is known to be ambiguous, and there are five IDs to show.
		if len(active) > 5 && (len(arrays) > 1 || arrays[noArray]) {
			active[5] = "…"
			break
		}
	}

	if matchID == 0 && orShown {
		if matchID, err = findShown(ctx, api, me.Pays, name); err != nil {
			return 0, err
		}
	}

	switch {
	case len(active) > 1 && len(arrays) == 1 && !arrays[noArray]: // All belong to one array.
		for array := range arrays {
			matchID = array // The first task stands for the array.
		}
	case matchID == 0:
		return 0, fmt.Errorf("you have no task named %s: gpupool ps -a lists your tasks; use the ID of one that was run without --name. "+
			"For a model, see gpupool models --help", name)
	case len(active) > 1:
		return 0, fmt.Errorf("several tasks are named %s: give one of the IDs %s; cancel, hold, release, set and requeue take all with --name",
			name, strings.Join(active, ", "))
	}
	return matchID, nil
}

// OnTask returns a RunE function that connects to the server, resolves the first argument to a task ID, and calls f.
func (env *Env) OnTask(f func(ctx context.Context, api *client.Client, id uint64) error) func(*cobra.Command, []string) error {
	return func(c *cobra.Command, args []string) error {
		r, err := ParseShownRef(args[0]) // Report a malformed argument before connecting.
		if err != nil {
			return err
		}
		api, err := env.Connect()
		if err != nil {
			return err
		}
		id, err := env.ResolveOne(c.Context(), api, r)
		if err != nil {
			return err
		}
		return f(c.Context(), api, id)
	}
}
