package commands

import (
	"cmp"
	"context"
	"fmt"
	"os"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/gpupool/gpupool/client"
	"github.com/gpupool/gpupool/internal/slurm/console"
	"github.com/gpupool/gpupool/internal/slurm/job"
)

// squeueOptions lists squeue's options, each as [LETTER,]NAME[|ALIAS]. The suffix = marks a required value, and =? an
// optional one.
const squeueOptions = `j,jobs|job=? u,user|users= me n,name= p,partition|partitions= A,account|accounts= q,qos= t,states|state=
	w,nodelist|nodes= o,format= O,Format= l,long start h,noheader r,array S,sort= i,iterate= a,all local noconvert M,clusters|cluster=`

// minJobAge is how long squeue --states=all shows a job after its end.
const minJobAge = 5 * time.Minute

// squeueFields lists the columns that squeue can print. Each has its letter in --format (0 for none), its name in
// --Format, its header and its value.
func squeueFields() []field[record] {
	label := func(name, unset string) func(record) string {
		return func(j record) string { return cmp.Or(j.option(name), unset) }
	}
	return []field[record]{
		{'i', "JobArrayID", "JOBID", record.jobID},
		{'A', "JobID", "JOBID", record.rawID},
		{'F', "ArrayJobID", "ARRAY_JOB_ID", func(j record) string { return fmt.Sprint(j.arrayJobID()) }},
		{'K', "ArrayTaskID", "ARRAY_TASK_ID", func(j record) string { return cmp.Or(j.arrayTaskID(), "N/A") }},
		{'j', "Name", "NAME", record.name},
		{'u', "UserName", "USER", func(j record) string { return j.User }},
		{'U', "UserID", "UID", record.uid},
		{'a', "Account", "ACCOUNT", record.account},
		{'P', "Partition", "PARTITION", record.partition},
		{'q', "QOS", "QOS", func(j record) string { return j.Priority }},
		{'Q', "PriorityLong", "PRIORITY", number(record.priority)},
		{'p', "Priority", "PRIORITY", func(j record) string { return fmt.Sprintf("%.14f", float64(j.priority())/topPriority) }},
		{'t', "StateCompact", "ST", func(j record) string { return j.state().code }},
		{'T', "State", "STATE", func(j record) string { return j.state().name }},
		{'r', "Reason", "REASON", record.reason},
		{'R', "ReasonList", "NODELIST(REASON)", record.nodesOrReason},
		{'N', "NodeList", "NODELIST", record.nodeList},
		{'B', "BatchHost", "EXEC_HOST", func(j record) string { return cmp.Or(j.batchHost(), "n/a") }},
		{'D', "NumNodes", "NODES", number(record.nodes)},
		{'C', "NumCPUs", "CPUS", number(record.cpus)},
		{'c', "MinCPUs", "MIN_CPUS", label("cpus-per-task", "1")},
		{'m', "MinMemory", "MIN_MEMORY", func(j record) string { return formatMemory(j.MemoryMiB) }},
		{'b', "gres", "TRES_PER_NODE", record.gresPerNode},
		{'M', "TimeUsed", "TIME", func(j record) string { return shortDuration(j.elapsed()) }},
		{'l', "TimeLimit", "TIME_LIMIT", func(j record) string { return j.formatLimit(shortDuration, 0) }},
		{'L', "TimeLeft", "TIME_LEFT", func(j record) string { return j.formatLimit(shortDuration, j.elapsed()) }},
		{'V', "SubmitTime", "SUBMIT_TIME", func(j record) string { return timestamp(&j.Submitted, "") }},
		{'S', "StartTime", "START_TIME", func(j record) string {
			return timestamp(cmp.Or(j.startTime(), j.ExpectedStart, j.Begin), "N/A")
		}},
		{'e', "EndTime", "END_TIME", func(j record) string { return timestamp(cmp.Or(j.Ended, j.RunsUntil), "N/A") }},
		{'E', "Dependency", "DEPENDENCY", record.dependency},
		{'k', "Comment", "COMMENT", label("comment", null)},
		{'w', "WCKey", "WCKEY", label("wckey", null)},
		{'Z', "WorkDir", "WORK_DIR", func(j record) string { return j.Dir }},
		{'o', "Command", "COMMAND", record.command},
		{'Y', "SchedNodes", "SCHEDNODES", constant[record](null)},
		{'f', "Feature", "FEATURES", constant[record](null)},
		{'v', "Reservation", "RESERVATION", constant[record](null)},
		{'n', "ReqNodes", "REQ_NODES", constant[record]("")},
		{'x', "ExcNodes", "EXC_NODES", constant[record]("")},
		{0, "tres-per-node", "TRES_PER_NODE", record.countableGRES},
		{0, "tres-alloc", "TRES_ALLOC", record.tres},
		{0, "tres", "TRES_ALLOC", record.tres},
		{0, "NumTasks", "TASKS", label("ntasks", "1")},
		{0, "cpus-per-task", "CPUS_PER_TASK", label("cpus-per-task", "1")},
		{0, "StdOut", "STDOUT", func(j record) string { return j.file("output") }},
		{0, "StdErr", "STDERR", func(j record) string { return j.file("error") }},
		{0, "MinTime", "TIME_MIN", func(j record) string { return shortDuration(j.minTime()) }},
		{0, "RestartCnt", "RESTART_COUNT", number(func(j record) int { return j.Restarts })},
		{0, "Cluster", "CLUSTER", constant[record](job.ClusterName)},
	}
}

// number formats an integer field of a job.
func number(value func(record) int) func(record) string {
	return func(j record) string { return strconv.Itoa(value(j)) }
}

const topPriority = 1_000_000

// priority turns the queue position into a number that is higher for earlier jobs, and 0 for held ones.
func (j record) priority() int {
	switch {
	case j.Held:
		return 0
	case j.Position == 0: // It is not queued, or it waits for a dependency or its start time.
		return 1
	}
	return max(topPriority-j.Position, 1)
}

func (j record) batchHost() string {
	if len(j.Members) == 0 {
		return ""
	}
	return j.Members[0].Host
}

func (j record) nodesOrReason() string {
	if reason := j.reason(); reason != "None" {
		return "(" + reason + ")"
	}
	return j.nodeList()
}

func (inv *invocation) squeue(ctx context.Context, given job.Options, operands []string) error {
	opts := slices.Concat(environmentOptions("SQUEUE_", newOptionTable("sort= states= partition= account= qos= array all")), given)
	fallback := cmp.Or(os.Getenv("SQUEUE_FORMAT"), "%.18i %.9P %.8j %.8u %.2t %.10M %.6D %R")
	switch {
	case opts.Has("start"):
		fallback = "%.18i %.9P %.8j %.8u %.2t %.19S %.6D %20Y %R"
		if !opts.Has("states") {
			opts = append(opts, job.Option{Name: "states", Value: "PD"})
		}
	case opts.Has("long"):
		fallback = "%.18i %.9P %.8j %.8u %.8T %.10M %.9l %.6D %R"
	}
	fields := squeueFields()
	format, err1 := chooseFormat(opts, fields, fallback)
	filter, err2 := newJobFilter(opts)
	refs, err3 := jobsOption(opts, operands...)
	if err := cmp.Or(err1, err2, err3); err != nil {
		return err
	}
	api, err := inv.Connect()
	if err != nil {
		return err
	}
	showsStartTime := slices.ContainsFunc(format.columns, func(c column[record]) bool { return c.letter == 'S' })
	q := client.TaskQuery{Everyone: true, Brief: !showsStartTime}                                         // A brief query skips the start estimates.
	q.Whole = slices.ContainsFunc(format.columns, func(c column[record]) bool { return c.letter == 'o' }) // It prints the command.
	// Without job IDs, let the server narrow the list: to active jobs or, with --states, also those that ended within
	// minJobAge. filter.apply does the rest.
	if len(refs) == 0 && len(filter.states) == 0 {
		q.States = []string{activeStates}
	}
	if len(refs) == 0 && len(filter.names) == 1 {
		q.Name = filter.names[0]
	}
	return inv.iterate(ctx, opts, func() error {
		if len(refs) == 0 && len(filter.states) > 0 {
			q.Since = time.Now().Add(-minJobAge)
		}
		jobs, err := queryJobs(ctx, api, q, refs)
		if err != nil {
			return err
		}
		if len(jobs) == 0 && len(refs) == 1 {
			fmt.Fprintln(inv.Err, "slurm_load_jobs error:", invalidJob)
			return console.ExitWith(1)
		}
		jobs = slices.DeleteFunc(filter.apply(jobs, record.state), func(j record) bool { return j.Terminal() && len(filter.states) == 0 })
		if !opts.Has("array") && !selectsArrayTasks(refs) {
			jobs = collapseArrays(jobs)
		}
		slices.SortStableFunc(jobs, queueOrder)
		if err := sortRows(jobs, opts.List("sort"), fields); err != nil {
			return err
		}
		inv.printDate(opts)
		return format.print(inv.Out, jobs, !opts.Has("noheader"))
	})
}

// queueOrder is squeue's default: by partition, pending jobs first, and those by priority.
func queueOrder(a, b record) int {
	rank := func(j record) int {
		if j.pending() {
			return -1 - j.priority() // This is below 0 even for a held job, whose priority is 0.
		}
		return 0
	}
	return cmp.Or(strings.Compare(a.partition(), b.partition()), cmp.Compare(rank(a), rank(b)))
}

func (inv *invocation) printDate(opts job.Options) {
	if (opts.Has("long") || opts.Has("iterate")) && !opts.Has("noheader") {
		fmt.Fprintln(inv.Out, time.Now().Format("Mon Jan 02 15:04:05 2006"))
	}
}

// iterate calls report once, or every --iterate seconds.
func (inv *invocation) iterate(ctx context.Context, opts job.Options, report func() error) error {
	if !opts.Has("iterate") {
		return report()
	}
	interval, ok := job.ParseCount(opts.Get("iterate"), time.Second)
	if !ok || interval == 0 {
		return fmt.Errorf("--iterate=%s is not valid: expected a number of seconds", opts.Get("iterate"))
	}
	for {
		if err := report(); err != nil {
			return err
		}
		fmt.Fprintln(inv.Out)
		if !console.Sleep(ctx, interval) {
			return nil
		}
	}
}
