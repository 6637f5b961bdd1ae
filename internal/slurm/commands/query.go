package commands

import (
	"context"
	"os/user"
	"slices"
	"strconv"
	"strings"

	"github.com/gpupool/gpupool/client"
	"github.com/gpupool/gpupool/client/apitype"
	"github.com/gpupool/gpupool/internal/core/work"
	"github.com/gpupool/gpupool/internal/slurm/console"
	"github.com/gpupool/gpupool/internal/slurm/hostlist"
	"github.com/gpupool/gpupool/internal/slurm/job"
)

const (
	activeStates = "active"
	invalidJob   = "Invalid job id specified"
)

// jobRef is a job ID as users write it: 7, 7_3, 7_[1-3,5] or 7[1-3,5], optionally with .STEP.
type jobRef struct {
	text    string
	id      uint64
	indices *work.Array // nil = all
	step    string
}

func parseJobRefs(texts []string) ([]jobRef, error) {
	var refs []jobRef
	for _, text := range texts {
		task, step, _ := strings.Cut(text, ".")
		number, indices := work.SplitTaskRef(task)
		id, err := strconv.ParseUint(number, 10, 63)
		ref := jobRef{text: text, id: id, step: step}
		if err == nil && indices != "" && indices != work.AllIndices {
			ref.indices = new(work.Array)
			*ref.indices, err = work.ParseArray(indices)
		}
		if err != nil || id == 0 {
			return nil, console.Failf("Invalid job id %s: expected a form such as 7, 7_3 or 7_[1-3]", text)
		}
		refs = append(refs, ref)
	}
	return refs, nil
}

// splitJobLists splits lists of job IDs at the commas and blanks outside brackets.
func splitJobLists(lists ...string) []string {
	return splitOutsideBrackets(strings.Join(lists, ","), ", ")
}

func splitOutsideBrackets(text, separators string) []string {
	inBrackets := false
	return strings.FieldsFunc(text, func(r rune) bool {
		if r == '[' || r == ']' {
			inBrackets = r == '['
		}
		return strings.ContainsRune(separators, r) && !inBrackets
	})
}

// jobsOption parses the job IDs of every --jobs option, and those in more.
func jobsOption(opts job.Options, more ...string) ([]jobRef, error) {
	return parseJobRefs(splitJobLists(append(opts.List("jobs"), more...)...))
}

func (r jobRef) matches(j record) bool {
	if r.indices == nil {
		return j.ID == r.id || j.Array == r.id
	}
	if j.Array != r.id || j.Index == nil {
		return false
	}
	_, found := r.indices.Position(*j.Index)
	return found
}

// listJobs lists tasks without start estimates. If refs is not empty, it lists only those.
func listJobs(ctx context.Context, api *client.Client, q client.TaskQuery, refs []jobRef) ([]record, error) {
	q.Brief = true
	return queryJobs(ctx, api, q, refs)
}

func queryJobs(ctx context.Context, api *client.Client, q client.TaskQuery, refs []jobRef) ([]record, error) {
	const maxIDs = 500 // With more IDs the URL gets too long, so filter on the client only.
	if len(refs) <= maxIDs {
		for _, ref := range refs {
			q.IDs = append(q.IDs, ref.id)
		}
	}
	var jobs []record
	for task, err := range api.Tasks(ctx, q) {
		if err != nil {
			return nil, err
		}
		j := record{Task: &task}
		requested := len(refs) == 0 || slices.ContainsFunc(refs, func(r jobRef) bool { return r.matches(j) })
		if j.isMail() || !requested { // A task that only sends a job's mail is not a job.
			continue
		}
		switch {
		case j.User != "": // Keep the user that the server recorded.
		case j.Redacted: // The caller may not see the task's details.
			j.User = j.Tenant
		default:
			j.User = job.CurrentUser() // A server that does not switch users does not record them.
		}
		jobs = append(jobs, j)
	}
	return jobs, nil
}

// jobFilter holds the selection options that squeue, sacct and scancel share. An empty list selects all.
type jobFilter struct {
	users, names, partitions, accounts, qos, nodes, states []string
}

func newJobFilter(opts job.Options) (f jobFilter, err error) {
	f = jobFilter{names: opts.List("name"), partitions: opts.List("partition"), accounts: opts.List("account"), qos: opts.List("qos")}
	for _, name := range opts.List("user") {
		if _, err := strconv.Atoi(name); err == nil {
			if u, err := user.LookupId(name); err == nil {
				name = u.Username
			}
		}
		f.users = append(f.users, name)
	}
	if opts.Has("me") {
		f.users = []string{job.CurrentUser()}
	}
	for _, name := range opts.List("states") {
		name = strings.ToUpper(name)
		known := false
		for _, s := range jobStates() {
			if name == "ALL" || name == s.name || name == s.code {
				f.states = append(f.states, s.name)
				known = true
			}
		}
		if !known {
			return f, console.Failf("Invalid job state specified: %s; expected a state such as PENDING, RUNNING, COMPLETED or all", name)
		}
	}
	f.nodes, err = hostlist.Expand(opts.Get("nodelist"))
	return f, err
}

// apply removes the jobs that the filter does not select. state is a parameter because sacct and squeue report some
// states differently.
func (f jobFilter) apply(jobs []record, state func(record) jobState) []record {
	allows := func(list []string, value string) bool { return len(list) == 0 || slices.Contains(list, value) }
	return slices.DeleteFunc(jobs, func(j record) bool {
		onNode := len(f.nodes) == 0 || slices.ContainsFunc(j.Members, func(m apitype.Member) bool { return allows(f.nodes, m.Host) })
		selected := onNode &&
			allows(f.users, j.User) &&
			allows(f.names, j.name()) &&
			(len(f.partitions) == 0 || slices.ContainsFunc(f.partitions, j.isIn)) &&
			allows(f.accounts, j.account()) &&
			allows(f.qos, j.Priority) &&
			allows(f.states, state(j).name)
		return !selected
	})
}

// collapseArrays merges the tasks of an array that have never started and are in the same state and partition.
func collapseArrays(jobs []record) []record {
	type group struct {
		array            uint64
		state, partition string
		held             bool
	}
	var lines []record
	lineOf := map[group]int{}
	for _, j := range jobs {
		if j.Index == nil || j.Started != nil || j.State == string(work.Starting) {
			lines = append(lines, j)
			continue
		}
		key := group{j.Array, j.State, j.partition(), j.Held}
		if _, seen := lineOf[key]; !seen {
			lineOf[key] = len(lines)
			lines = append(lines, j)
		}
		line := &lines[lineOf[key]]
		line.indices = append(line.indices, strconv.Itoa(*j.Index))
	}
	return lines
}

func selectsArrayTasks(refs []jobRef) bool {
	return slices.ContainsFunc(refs, func(r jobRef) bool { return r.indices != nil })
}

// findJobs connects to the server and calls listJobs.
func (inv *invocation) findJobs(ctx context.Context, q client.TaskQuery, refs []jobRef) (*client.Client, []record, error) {
	api, err := inv.Connect()
	if err != nil {
		return nil, nil, err
	}
	jobs, err := listJobs(ctx, api, q, refs)
	return api, jobs, err
}
