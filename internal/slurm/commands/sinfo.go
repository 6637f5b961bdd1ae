package commands

import (
	"cmp"
	"context"
	"fmt"
	"math"
	"os"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/gpupool/gpupool/client"
	"github.com/gpupool/gpupool/client/apitype"
	"github.com/gpupool/gpupool/internal/core/work"
	"github.com/gpupool/gpupool/internal/slurm/gputype"
	"github.com/gpupool/gpupool/internal/slurm/hostlist"
	"github.com/gpupool/gpupool/internal/slurm/job"
)

// sinfoOptions lists sinfo's options. Each word is [SHORT,]NAME[|ALIAS], followed by = if it requires a value.
const sinfoOptions = `p,partition= n,nodes= t,states= N,Node l,long s,summarize R,list-reasons o,format= O,Format= h,noheader S,sort=
	i,iterate= a,all e,exact local noconvert M,clusters|cluster=`

// node is a host in Slurm's terms, as one partition sees it.
type node struct {
	apitype.Host
	partition          string // its pool, or one that selects some of the pool's kinds of GPU
	isOfKind           bool   // the latter, so only those GPUs count
	inDefault          bool   // the partition is the default
	maxRun, defaultRun string // the partition's time limits for the caller, or ""
	gpus               []apitype.GPU

	partitions []string // all that have the host; only if isOfKind is false
}

// listNodes returns the hosts once for each partition that has them. The pools come first, as the server orders them.
func listNodes(ctx context.Context, api *client.Client) ([]node, error) {
	pools, err := api.Pools(ctx)
	if err != nil {
		return nil, err
	}
	hosts, err := client.All(api.Hosts(ctx))
	if err != nil {
		return nil, err
	}
	gpus := map[string][]apitype.GPU{}
	for gpu, err := range api.GPUs(ctx, client.GPUQuery{}) {
		if err != nil {
			return nil, err
		}
		gpus[gpu.Host] = append(gpus[gpu.Host], gpu)
	}
	var nodes []node
	for i, pool := range pools {
		for _, host := range hosts {
			if host.Pool == pool.Name {
				nodes = append(nodes, node{Host: host, partition: pool.Name, inDefault: i == 0, // The first pool is the default.
					maxRun: pool.MaxRun, defaultRun: pool.DefaultRun, gpus: gpus[host.Name], partitions: []string{pool.Name}})
			}
		}
	}
	if !slices.ContainsFunc(pools, func(p apitype.Pool) bool { return len(p.Kinds) > 0 }) {
		return nodes, nil
	}
	site, err := api.SlurmSite(ctx)
	return withKindPartitions(nodes, pools, gputype.PartitionsOf(site)), err
}

// withKindPartitions adds the nodes of the partitions that select kinds of GPU. The one that plain jobs get is the default.
func withKindPartitions(nodes []node, pools []apitype.Pool, partitions gputype.Partitions) []node {
	var added []node
	for _, pool := range pools {
		var defaults []string
		for _, kind := range pool.Kinds {
			if kind.Default {
				defaults = append(defaults, kind.Kind)
			}
		}
		plain := partitions.Covering(pool.Name, defaults)
		for _, p := range partitions {
			for i, n := range nodes {
				if n = n.within(p, pool); p.Pool == pool.Name && n.Pool == pool.Name && len(n.gpus) > 0 {
					n.inDefault = pool.Name == pools[0].Name && p.Name == plain
					nodes[i].partitions = append(nodes[i].partitions, p.Name)
					added = append(added, n)
				}
			}
		}
		for i := range nodes {
			nodes[i].inDefault = nodes[i].inDefault && (plain == "" || nodes[i].Pool != pool.Name)
		}
	}
	return append(nodes, added...)
}

// within returns a node with only the GPUs of a partition, and the shortest limits of their kinds.
func (n node) within(p gputype.Partition, pool apitype.Pool) node {
	out := node{Host: n.Host, partition: p.Name, isOfKind: true}
	out.GPUs, out.FreeGPUs = nil, 0
	for _, g := range n.gpus {
		if slices.Contains(p.Models, g.Model) {
			out.gpus, out.GPUs = append(out.gpus, g), append(out.GPUs, g.GPU)
			if g.State == "free" {
				out.FreeGPUs++
			}
		}
	}
	for _, kind := range pool.Kinds {
		if slices.Contains(p.Models, kind.Kind) {
			out.maxRun, out.defaultRun = shorterLimit(out.maxRun, kind.MaxRun), shorterLimit(out.defaultRun, kind.DefaultRun)
		}
	}
	return out
}

// shorterLimit compares two durations of the API, where "" is no limit.
func shorterLimit(a, b string) string {
	x, _ := work.ParseTimeLimit(a)
	if y, _ := work.ParseTimeLimit(b); x == 0 || y != 0 && y < x {
		return b
	}
	return a
}

// formatTime formats a partition's limit, or returns none if it has none.
func formatTime(limit string, format func(time.Duration) string, none string) string {
	d, err := work.ParseDuration(limit)
	if err != nil || d == 0 {
		return none
	}
	return format(d)
}

func (n node) totalCPUs() int { return int(n.CPUs) }

func (n node) usedCPUs() int { return min(int(math.Ceil(n.CPUs-n.FreeCPUs)), n.totalCPUs()) }

// isUsed counts a kept GPU as used, since a job cannot have it.
func isUsed(g apitype.GPU) bool { return len(g.Holders) > 0 || g.State == "kept" }

func (n node) usedGPUs() (used int) {
	for _, g := range n.gpus {
		if isUsed(g) {
			used++
		}
	}
	return used
}

// isDrained reports whether the node has GPUs, but none that is schedulable.
func (n node) isDrained() bool {
	return len(n.gpus) > 0 && !slices.ContainsFunc(n.gpus, func(g apitype.GPU) bool { return g.Health == "ok" })
}

// state returns the node's state and its abbreviation.
func (n node) state() (long, short string) {
	switch busy := n.usedGPUs() > 0 || n.usedCPUs() > 0; {
	case !n.Up:
		return "down", "down"
	case n.isDrained() && busy:
		return "draining", "drng"
	case n.isDrained():
		return "drained", "drain"
	case !busy:
		return "idle", "idle"
	case n.usedGPUs() > 0 && n.FreeGPUs == 0, // All its GPUs are in use.
		n.usedCPUs() > 0 && n.usedCPUs() == n.totalCPUs(): // All its CPUs are in use.
		return "allocated", "alloc"
	}
	return "mixed", "mix"
}

func (n node) reason() string {
	switch {
	case !n.Up:
		return "Not responding"
	case n.isDrained():
		return cmp.Or(n.gpus[0].Why, n.gpus[0].Health)
	}
	if i := slices.IndexFunc(n.gpus, func(g apitype.GPU) bool { return g.State == "kept" && g.Kept != nil }); i >= 0 {
		return "GPUs kept for " + n.gpus[i].Kept.Text
	}
	return "none"
}

// gres lists the node's GPUs, or only those in use, by model.
func (n node) gres(onlyUsed bool) string {
	var models []string
	count := map[string]int{}
	for _, gpu := range n.gpus {
		if !slices.Contains(models, gpu.Model) {
			models = append(models, gpu.Model)
		}
		if !onlyUsed || isUsed(gpu) {
			count[gpu.Model]++
		}
	}
	for i, model := range models {
		models[i] = fmt.Sprintf("gpu:%s:%d", gputype.Of(model), count[model])
	}
	return cmp.Or(strings.Join(models, ","), null)
}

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
		{'f', "Features", "AVAIL_FEATURES", fixed(null)},
		{'b', "features_act", "ACTIVE_FEATURES", fixed(null)},
		{'O', "CPUsLoad", "CPU_LOAD", fixed("N/A")},
		{'L', "DefaultTime", "DEFAULTTIME", first(func(n node) any { return formatTime(n.defaultRun, shortDuration, "n/a") })},
		{'s', "Size", "JOB_SIZE", fixed("1-infinite")},
		{'r', "Root", "ROOT", fixed("no")},
		{'h', "OverSubscribe", "OVERSUBSCRIBE", fixed("NO")},
		{'g', "Groups", "GROUPS", fixed("all")},
		{'V', "Cluster", "CLUSTER", fixed(job.ClusterName)},
	}
}

func sinfoDefaultFormat(opts job.Options) string {
	switch {
	case opts.Has("list-reasons"):
		return "%20E %N"
	case opts.Has("summarize"):
		return "%#P %.5a %.10l %.16F %N"
	case opts.Has("Node") && opts.Has("long"):
		return "%#N %.6D %#P %.11T %4c %.6m %#G %20E"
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
		nodes, err := listNodes(ctx, api)
		if err != nil {
			return err
		}
		nodes = slices.DeleteFunc(nodes, func(n node) bool {
			long, short := n.state()
			inState := slices.ContainsFunc(states, func(s string) bool {
				return slices.Contains([]string{long, short, "all"}, strings.ToLower(s))
			})
			return (states != nil && !inState) ||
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
