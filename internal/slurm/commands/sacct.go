package commands

import (
	"cmp"
	"context"
	"fmt"
	"os"
	"os/user"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/gpupool/gpupool/client"
	"github.com/gpupool/gpupool/client/apitype"
	"github.com/gpupool/gpupool/internal/core/work"
	"github.com/gpupool/gpupool/internal/slurm/console"
	"github.com/gpupool/gpupool/internal/slurm/job"
)

// sacctOptions lists sacct's options. Each word is [SHORT,]NAME[|ALIAS], followed by = if it requires a value.
const sacctOptions = `j,jobs= u,user|uid= a,allusers name= r,partition= A,account|accounts= q,qos= s,states|state= S,starttime= E,endtime=
	X,allocations o,format|fields= b,brief l,long e,helpformat n,noheader p,parsable P,parsable2 delimiter= units= noconvert array
	L,allclusters M,clusters|cluster= local D,duplicates`

// accountingField is a column of sacct. A negative width aligns it to the left.
type accountingField struct {
	name    string
	width   int
	jobOnly bool // empty in the line of a step
	value   func(record) string
}

// accountingFields lists sacct's columns, each as {name, width, jobOnly, value}. units is the value of --units.
func accountingFields(units string) []accountingField {
	cpus, nodes := number(record.cpus), number(record.nodes)
	cpuTime := func(j record) time.Duration { return j.elapsed().Truncate(time.Second) * time.Duration(j.cpus()) }
	fields := []accountingField{
		{"JobID", -12, false, func(j record) string { return j.jobID() + j.stepSuffix() }},
		{"JobIDRaw", -12, false, func(j record) string { return j.rawID() + j.stepSuffix() }},
		{"JobName", 10, false, func(j record) string { return cmp.Or(strings.TrimPrefix(j.stepSuffix(), "."), j.name()) }},
		{"Partition", 10, true, record.partition},
		{"Account", 10, false, record.account},
		{"AllocCPUS", 10, false, cpus}, {"NCPUS", 10, false, cpus}, {"ReqCPUS", 8, false, cpus},
		{"NNodes", 8, false, nodes}, {"AllocNodes", 10, false, nodes}, {"ReqNodes", 8, false, nodes},
		{"State", 10, false, record.accountingStateText},
		{"ExitCode", 8, false, record.accountingExitCode},
		{"DerivedExitCode", 15, true, record.accountingExitCode},
		{"Reason", 22, true, func(j record) string {
			if j.pending() {
				return j.reason()
			}
			return "None"
		}},
		{"User", 9, true, func(j record) string { return j.User }},
		{"UID", 6, true, record.uid},
		{"Submit", 19, false, func(j record) string { return timestamp(&j.Submitted, "") }},
		{"Start", 19, false, func(j record) string { return timestamp(cmp.Or(j.startTime(), j.Ended), "Unknown") }},
		{"End", 19, false, func(j record) string { return timestamp(j.Ended, "Unknown") }},
		{"Elapsed", 10, false, func(j record) string { return longDuration(j.elapsed()) }},
		{"ElapsedRaw", 10, false, func(j record) string { return strconv.Itoa(int(j.elapsed().Seconds())) }},
		{"Timelimit", 10, true, func(j record) string { return j.formatLimit(longDuration, 0 /* used */) }},
		{"TimelimitRaw", 12, true, func(j record) string {
			return j.formatLimit(func(d time.Duration) string { return strconv.Itoa(int(d.Minutes())) }, 0)
		}},
		{"CPUTime", 10, false, func(j record) string { return longDuration(cpuTime(j)) }},
		{"CPUTimeRAW", 10, false, func(j record) string { return strconv.Itoa(int(cpuTime(j).Seconds())) }},
		{"NodeList", 15, false, record.accountingNodeList},
		{"ReqMem", 10, true, func(j record) string { return memoryIn(units, float64(j.MemoryMiB*int64(j.nodes()))) }},
		{"AllocTRES", 10, false, record.tres}, {"ReqTRES", 10, true, record.requestedTRES},
		{"NTasks", 8, false, func(j record) string {
			if j.batchStep {
				return "1"
			}
			return ""
		}},
		{"QOS", 10, true, func(j record) string { return j.Priority }},
		{"Cluster", 10, false, constant[record](job.ClusterName)},
		{"Comment", 14, true, func(j record) string { return j.option("comment") }},
		{"WCKey", 10, true, func(j record) string { return j.option("wckey") }},
		{"WorkDir", 20, true, func(j record) string { return j.Dir }},
	}
	fields = append(fields, usageFields(units)...)
	// gpupool does not measure these. Slurm leaves them empty when it gathers no statistics either.
	for _, name := range []string{"AveRSS", "MaxVMSize", "AveVMSize", "MaxDiskRead", "MaxDiskWrite"} {
		fields = append(fields, accountingField{name, max(len(name), 10), false, constant[record]("")})
	}
	return fields
}

// memoryIn formats a size in the unit of --units or, without one, in the largest unit that divides it.
func memoryIn(units string, mib float64) string {
	scale, given := map[string]float64{"K": 1 << 10, "M": 1, "G": 1.0 / (1 << 10), "T": 1.0 / (1 << 20)}[units]
	if !given {
		return formatMemory(int64(mib))
	}
	return strings.TrimSuffix(fmt.Sprintf("%.2f", mib*scale), ".00") + units
}

func (j record) stepSuffix() string {
	if j.batchStep {
		return ".batch"
	}
	return ""
}

func (j record) accountingNodeList() string {
	if j.startTime() == nil {
		return cmp.Or(j.nodeList(), "None assigned")
	}
	return j.nodeList()
}

// inferHosts fills in the hosts of ended jobs. The server does not retain them, so that works only in a pool of
// one host.
func inferHosts(ctx context.Context, api *client.Client, jobs []record) error {
	hostsUnknown := func(j record) bool { return j.startTime() != nil && len(j.Members) == 0 }
	if !slices.ContainsFunc(jobs, hostsUnknown) {
		return nil
	}
	hosts := map[string][]apitype.Member{}
	for host, err := range api.Hosts(ctx) {
		if err != nil {
			return err
		}
		hosts[host.Pool] = append(hosts[host.Pool], apitype.Member{Host: host.Name})
	}
	for _, j := range jobs {
		if hostsUnknown(j) && len(hosts[j.Pool]) == 1 {
			j.Members = hosts[j.Pool] // j is a copy, but it embeds a pointer to the caller's task.
		}
	}
	return nil
}

// accountingState is like state, but reports SUSPENDED and COMPLETING as RUNNING, because the Python library submitit
// treats a SUSPENDED job as finished.
func (j record) accountingState() jobState {
	if state := j.state(); state.code != "S" && state.code != "CG" {
		return state
	}
	return stateOfCode("R")
}

func (j record) accountingStateText() string {
	state := j.accountingState()
	if j.batchStep && (state.code == "TO" || j.requeued) {
		return "CANCELLED"
	}
	if j.Reason.By != "" && !j.batchStep && state.code == "CA" {
		if u, err := user.Lookup(strings.TrimPrefix(j.Reason.By, "user ")); err == nil {
			return "CANCELLED by " + u.Uid
		}
	}
	return state.name
}

// accountingExitCode returns sacct's ExitCode. For a cancelled, timed-out or requeued job, the signal appears only on the
// line of its batch step, and the job's own line shows 0:0.
func (j record) accountingExitCode() string {
	if code := j.state().code; !j.batchStep && (code == "CA" || code == "TO" || j.requeued && j.Reason.Code != string(work.Retried)) {
		return "0:0"
	}
	return j.exitCode()
}

// accountingColumns parses a list of NAME[%[-]WIDTH]. A name may be abbreviated.
func accountingColumns(opts job.Options) ([]accountingField, error) {
	items := opts.List("format")
	switch {
	case opts.Has("brief"):
		items = append([]string{"JobID", "State", "ExitCode"}, items...)
	case opts.Has("long"):
		items = append(strings.Split("JobID,JobIDRaw,JobName,Partition,MaxRSS,AveCPU,AllocCPUS,Elapsed,State,ExitCode,ReqMem,ReqTRES,AllocTRES,TRESUsageInAve", ","), items...)
	case items == nil:
		items = strings.Split(cmp.Or(os.Getenv("SACCT_FORMAT"), "JobID,JobName,Partition,Account,AllocCPUS,State,ExitCode"), ",")
	}
	units := strings.ToUpper(opts.Get("units"))
	if opts.Has("noconvert") {
		units = "M"
	}
	if !slices.Contains([]string{"", "K", "M", "G", "T"}, units) {
		return nil, fmt.Errorf("--units=%s is not valid: expected K, M, G or T", units)
	}
	fields := accountingFields(units)
	var columns []accountingField
	for _, item := range items {
		name, width, ok := parseHeading(item)
		if name == "all" {
			columns = append(columns, fields...)
			continue
		}
		i := slices.IndexFunc(fields, func(f accountingField) bool {
			return name != "" && strings.HasPrefix(strings.ToLower(f.name), name)
		})
		if i < 0 || !ok {
			return nil, console.Failf("Invalid field requested: %q; sacct --helpformat lists the fields", item)
		}
		column := fields[i]
		column.width = cmp.Or(width, column.width)
		columns = append(columns, column)
	}
	return columns, nil
}

func (inv *invocation) sacct(ctx context.Context, opts job.Options, _ []string) error {
	if opts.Has("helpformat") {
		for _, f := range accountingFields("") {
			fmt.Fprintln(inv.Out, f.name)
		}
		return nil
	}
	columns, err1 := accountingColumns(opts)
	filter, err2 := newJobFilter(opts)
	refs, err3 := jobsOption(opts)
	from, to, err4 := accountingWindow(opts, time.Now())
	if err := cmp.Or(err1, err2, err3, err4); err != nil {
		return err
	}
	if filter.users == nil && refs == nil && !opts.Has("allusers") && os.Getuid() != 0 {
		filter.users = []string{job.CurrentUser()}
	}
	q := client.TaskQuery{Since: from, Everyone: opts.Has("allusers") || opts.Has("user"), Whole: opts.Has("duplicates")}
	if len(filter.names) == 1 {
		q.Name = filter.names[0]
	}
	lacks := ""
	api, jobs, err := inv.findJobs(client.OnIncomplete(ctx, func(note string) { lacks = note }), q, refs)
	if lacks != "" {
		defer inv.Warnf("%s", printable(lacks))
	}
	if opts.Has("duplicates") {
		jobs = withEarlierAttempts(jobs, from)
	}
	if err == nil && slices.ContainsFunc(columns, func(f accountingField) bool { return f.name == "NodeList" }) {
		err = inferHosts(ctx, api, jobs)
	}
	if err != nil {
		return err
	}
	jobs = slices.DeleteFunc(filter.apply(jobs, record.accountingState), func(j record) bool {
		return !to.IsZero() && j.Submitted.After(to)
	})
	if !opts.Has("array") && !selectsArrayTasks(refs) {
		jobs = collapseArrays(jobs)
	}
	var lines []record
	for _, j := range jobs {
		lines = append(lines, j)
		// A batch job that has started gets a second line, JOB.batch, unless --allocations or --jobs excludes that
		// step.
		wanted := refs == nil ||
			slices.ContainsFunc(refs, func(r jobRef) bool { return r.matches(j) && (r.step == "" || r.step == "batch") })
		if wanted && !opts.Has("allocations") && j.isBatch() && j.startTime() != nil {
			lines = append(lines, record{Task: j.Task, batchStep: true, requeued: j.requeued})
		}
	}
	return inv.printAccounting(opts, columns, lines)
}

// accountingWindow returns the period to report; a zero time is no bound. Without --jobs it starts at midnight.
func accountingWindow(opts job.Options, now time.Time) (from, to time.Time, err error) {
	if !opts.Has("jobs") {
		from, _ = parseTime("today", now, false /* future */)
	}
	for name, bound := range map[string]*time.Time{"starttime": &from, "endtime": &to} {
		if !opts.Has(name) {
			continue
		}
		at, ok := parseTime(opts.Get(name), now, false /* future */)
		if !ok {
			return from, to, console.Failf("Invalid time specification %q in --%s: expected a time such as now-2days or 2027-01-20T12:34",
				opts.Get(name), name)
		}
		*bound = at
	}
	return from, to, nil
}

// printAccounting prints a line for each job and step.
func (inv *invocation) printAccounting(opts job.Options, columns []accountingField, lines []record) error {
	headings := make([]heading, len(columns))
	for i, f := range columns {
		headings[i] = heading{f.name, f.width}
	}
	return inv.printTable(opts, headings, len(lines), func(row, column int) string {
		if lines[row].batchStep && columns[column].jobOnly {
			return ""
		}
		return columns[column].value(lines[row])
	})
}
