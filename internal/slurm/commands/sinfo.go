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

	"github.com/gpupool/gpupool/internal/slurm/hostlist"
	"github.com/gpupool/gpupool/internal/slurm/job"
)

// sinfoOptions lists sinfo's options. Each word is [SHORT,]NAME[|ALIAS], followed by = if it requires a value.
const sinfoOptions = `p,partition= n,nodes= t,states= N,Node l,long s,summarize R,list-reasons o,format= O,Format= h,noheader S,sort=
	T,reservation d,dead r,responding i,iterate= a,all e,exact local noconvert M,clusters|cluster=`

// nodeGroup is one line of sinfo.
type nodeGroup []node

func (g nodeGroup) names() string {
	names := make([]string, len(g))
	for i, n := range g {
		names[i] = n.Name
	}
	return hostlist.Compress(names)
}

// usage formats the allocated, idle, other and total amounts of the group's nodes.
func (g nodeGroup) usage(amounts func(node) (used, total int)) string {
	var allocated, idle, all int
	for _, n := range g {
		used, total := amounts(n)
		allocated += used
		all += total
		if n.Up && !n.isDrained() {
			idle += total - used
		}
	}
	return fmt.Sprintf("%d/%d/%d/%d", allocated, idle, all-allocated-idle, all)
}

// nodeStates counts nodes. A node counts as allocated if any of its GPUs or CPUs is in use.
func (g nodeGroup) nodeStates() string {
	return g.usage(func(n node) (int, int) { return min(n.usedGPUs()+n.usedCPUs(), 1), 1 })
}

func (g nodeGroup) cpuStates() string {
	return g.usage(func(n node) (int, int) { return n.usedCPUs(), n.totalCPUs() })
}

// aggregateLetters are the format letters of the fields that aggregate over a group. Nodes share a line if they agree
// in all other fields.
const aggregateLetters = "DNFAC"

// sinfoFields lists sinfo's columns, each as {--format letter or 0 for none, --Format name, header, value}.
func sinfoFields() []field[nodeGroup] {
	// first reads a field from the first node of a group, since all of its nodes agree on it.
	first := func(value func(node) any) func(nodeGroup) string {
		return func(g nodeGroup) string { return fmt.Sprint(value(g[0])) }
	}
	fixed := constant[nodeGroup]
	return []field[nodeGroup]{
		{'P', "Partition", "PARTITION", first(func(n node) any { return n.partition + map[bool]string{true: "*"}[n.inDefault] })},
		{'R', "PartitionName", "PARTITION", first(func(n node) any { return n.partition })},
		{'a', "Available", "AVAIL", fixed("up")},
		{'l', "Time", "TIMELIMIT", first(func(n node) any { return formatTime(n.maxRun, shortDuration, "infinite") })},
		{'D', "Nodes", "NODES", func(g nodeGroup) string { return strconv.Itoa(len(g)) }},
		{'N', "NodeList", "NODELIST", nodeGroup.names},
		{'n', "NodeHost", "HOSTNAMES", first(func(n node) any { return n.Name })},
		{'T', "StateLong", "STATE", first(func(n node) any { long, _ := n.state(); return long })},
		{'t', "StateCompact", "STATE", first(func(n node) any { _, short := n.state(); return short })},
		{'F', "NodeAIOT", "NODES(A/I/O/T)", nodeGroup.nodeStates},
		{'A', "NodeAI", "NODES(A/I)", func(g nodeGroup) string { return strings.Join(strings.Split(g.nodeStates(), "/")[:2], "/") }},
		{'C', "CPUsState", "CPUS(A/I/O/T)", nodeGroup.cpuStates},
		{'c', "CPUs", "CPUS", first(func(n node) any { return n.totalCPUs() })},
		{'m', "Memory", "MEMORY", first(func(n node) any { return n.MemoryMiB })},
		{'e', "FreeMem", "FREE_MEM", first(func(n node) any { return n.FreeMemoryMiB })},
		{0, "AllocMem", "ALLOCMEM", first(func(n node) any { return n.MemoryMiB - n.FreeMemoryMiB })},
		{'G', "Gres", "GRES", first(func(n node) any { return n.gres(false /* onlyUsed */) })},
		{0, "GresUsed", "GRES_USED", first(func(n node) any { return n.gres(true /* onlyUsed */) })},
		{'E', "Reason", "REASON", first(func(n node) any { return n.reason() })},
		{'f', "Features", "AVAIL_FEATURES", first(func(n node) any { return n.featureList() })},
		{'b', "features_act", "ACTIVE_FEATURES", first(func(n node) any { return n.featureList() })},
		{'O', "CPUsLoad", "CPU_LOAD", fixed("N/A")},
		{'L', "DefaultTime", "DEFAULTTIME", first(func(n node) any { return formatTime(n.defaultRun, shortDuration, "n/a") })},
		{'s', "Size", "JOB_SIZE", fixed("1-infinite")},
		{'r', "Root", "ROOT", fixed("no")},
		{'h', "OverSubscribe", "OVERSUBSCRIBE", fixed("NO")},
		{'g', "Groups", "GROUPS", fixed("all")},
		{'V', "Cluster", "CLUSTER", fixed(job.ClusterName)},
		{'p', "PriorityTier", "PRIO_TIER", fixed("1")}, // No partition goes before another.
		{'I', "PriorityJobFactor", "PRIO_JOB_FACTOR", fixed("1")},
		{'M', "PreemptMode", "PREEMPT_MODE", fixed("REQUEUE")},
		{'B', "MaxCPUsPerNode", "MAX_CPUS_PER_NODE", fixed("UNLIMITED")},
		{'S', "AllocNodes", "ALLOCNODES", fixed("all")},
		{0, "StateComplete", "STATECOMPLETE", first(func(n node) any { return n.fullState() })},
		{'u', "User", "USER", first(func(n node) any { return n.reasonBy() })},
		{'U', "UserLong", "USER", first(func(n node) any { return withUID(n.reasonBy()) })},
		{'H', "TimeStamp", "TIMESTAMP", first(func(n node) any { return n.reasonTime() })},
		{'o', "NodeAddr", "NODE_ADDR", first(func(n node) any { return n.Name })},
		{'v', "Version", "VERSION", fixed(slurmVersion)},

		// gpupool does not know the following. They are what Slurm prints for a node of which slurm.conf gives only the CPUs.
		{'X', "Sockets", "SOCKETS", first(func(n node) any { return n.totalCPUs() })},
		{'Y', "Cores", "CORES", fixed("1")},
		{'Z', "Threads", "THREADS", fixed("1")},
		{'z', "SocketCoreThread", "S:C:T", first(func(n node) any { return fmt.Sprint(n.totalCPUs(), ":1:1") })},
		{'d', "Disk", "TMP_DISK", fixed("0")},
		{'w', "Weight", "WEIGHT", fixed("1")},
		{0, "Comment", "COMMENT", fixed(null)},
		{0, "Extra", "EXTRA", fixed(null)},
	}
}

// withUID adds a user's number, as in root(0), if the name is a Unix user's.
func withUID(name string) string {
	if u, err := user.Lookup(name); err == nil {
		return name + "(" + u.Uid + ")"
	}
	return name
}

func sinfoDefaultFormat(opts job.Options) string {
	switch {
	case opts.Has("list-reasons") && opts.Has("long"):
		return "%20E %12U %19H %6t %N"
	case opts.Has("list-reasons"):
		return "%20E %9u %19H %N"
	case opts.Has("summarize"):
		return "%#P %.5a %.10l %.16F %N"
	case opts.Has("Node") && opts.Has("long"):
		return "%#N %.6D %#P %.11T %4c %.8z %.6m %.8d %.6w %.8f %20E"
	case opts.Has("Node"):
		return "%#N %.6D %#.P %6t"
	case opts.Has("long"):
		return "%#P %.5a %.10l %.10s %.4r %.8h %.10g %.6D %.11T %N"
	}
	return cmp.Or(os.Getenv("SINFO_FORMAT"), "%#P %.5a %.10l %.6D %.6t %N")
}

func (inv *invocation) sinfo(ctx context.Context, opts job.Options, _ []string) error {
	fields := sinfoFields()
	format, err1 := chooseFormat(opts, fields, sinfoDefaultFormat(opts))
	names, err2 := hostlist.Expand(opts.Get("nodes"))
	if err := cmp.Or(err1, err2); err != nil {
		return err
	}
	api, err := inv.Connect()
	if err != nil {
		return err
	}
	partitions := opts.List("partition")
	states := opts.List("states")
	return inv.iterate(ctx, opts, func() error {
		if opts.Has("reservation") {
			return inv.listReservations(ctx, api, !opts.Has("noheader"))
		}
		nodes, err := listNodes(ctx, api, partitions...)
		if err != nil {
			return err
		}
		nodes = slices.DeleteFunc(nodes, func(n node) bool {
			return (states != nil && !slices.ContainsFunc(states, n.hasState)) ||
				(opts.Has("dead") && n.Up) || (opts.Has("responding") && !n.Up) ||
				(names != nil && !slices.Contains(names, n.Name)) ||
				(partitions != nil && !slices.Contains(partitions, n.partition)) ||
				(opts.Has("list-reasons") && n.Up && !n.isDrained()) // --list-reasons omits healthy nodes.
		})
		if !slices.ContainsFunc(format.columns, func(c column[nodeGroup]) bool { return c.letter == 'P' || c.letter == 'R' }) {
			nodes = withoutRepeats(nodes)
		}
		groups := groupNodes(nodes, format, opts.Has("Node"))
		if err := sortRows(groups, opts.List("sort"), fields); err != nil {
			return err
		}
		inv.printDate(opts)
		return format.print(inv.Out, groups, !opts.Has("noheader"))
	})
}

// withoutRepeats drops a node if an earlier one has all its GPUs, so that scripts which ask for no partition count each once.
func withoutRepeats(nodes []node) []node {
	listed := map[int]bool{}
	return slices.DeleteFunc(nodes, func(n node) bool {
		isRepeat := n.isOfKind
		for _, g := range n.GPUs {
			isRepeat, listed[g] = isRepeat && listed[g], true
		}
		return isRepeat
	})
}

// groupNodes merges the nodes that print the same values into one line, unless separately is set.
func groupNodes(nodes []node, f format[nodeGroup], separately bool) (groups []nodeGroup) {
	groupOf := map[string]int{}
	for _, n := range nodes {
		var values []string
		for _, c := range f.columns {
			if strings.IndexByte(aggregateLetters, c.letter) < 0 {
				values = append(values, c.value(nodeGroup{n}))
			}
		}
		key := strings.Join(values, "\x00")
		if _, seen := groupOf[key]; !seen || separately {
			groupOf[key] = len(groups)
			groups = append(groups, nil)
		}
		groups[groupOf[key]] = append(groups[groupOf[key]], n)
	}
	return groups
}
