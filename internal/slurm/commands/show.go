package commands

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"os"
	"slices"
	"strings"
	"time"

	"github.com/gpupool/gpupool/client"
	"github.com/gpupool/gpupool/internal/core/work"
	"github.com/gpupool/gpupool/internal/slurm/console"
	"github.com/gpupool/gpupool/internal/slurm/hostlist"
	"github.com/gpupool/gpupool/internal/slurm/job"
)

// show implements scontrol show.
func (inv *invocation) show(ctx context.Context, opts job.Options, args []string) error {
	// Joining with = makes "job 7" and "job=7" equivalent.
	given, name, _ := strings.Cut(strings.Join(args, "="), "=")
	entity := strings.TrimSuffix(strings.ToLower(given), "s")
	var describe func(context.Context, *client.Client, string) ([][]string, error) // set for what needs the server
	switch entity {
	case "hostname", "hostlist":
		hosts, err := hostlist.Expand(cmp.Or(strings.ReplaceAll(name, "=", ","), os.Getenv("SLURM_JOB_NODELIST")))
		if err != nil || hosts == nil {
			return cmp.Or(err, errors.New("host list is empty"))
		}
		if entity == "hostlist" {
			hosts = []string{hostlist.Compress(hosts)}
		}
		fmt.Fprintln(inv.Out, strings.Join(hosts, "\n"))
		return nil
	case "config":
		// Slurm's MaxArraySize is an exclusive bound, so it is one more than gpupool's limit.
		fmt.Fprintf(inv.Out, "%-23s = %s\n%-23s = %d\n%-23s = %.0f sec\n%-23s = %s\n",
			"ClusterName", job.ClusterName, "MaxArraySize", work.MaxArraySize+1, "MinJobAge", minJobAge.Seconds(), "SLURM_VERSION",
			slurmVersion)
		return nil
	case "job", "jobid":
		describe = func(ctx context.Context, api *client.Client, id string) ([][]string, error) {
			return describeJobs(ctx, api, id, opts.Has("details"))
		}
	case "node":
		describe = describeNodes
	case "part", "partition", "partitionname":
		describe = describePartitions
	case "re", "reservation", "reservationname": // "re" is "res" with its s trimmed
		describe = describeReservations
	default:
		return fmt.Errorf("invalid entity %q for keyword show: expected job, node, partition, reservation, hostnames, hostlist or config", given)
	}
	api, err := inv.Connect()
	if err != nil {
		return err
	}
	entries, err := describe(ctx, api, name)
	for _, lines := range entries {
		for i := range lines {
			lines[i] = printable(lines[i])
		}
		if opts.Has("oneliner") {
			fmt.Fprintln(inv.Out, strings.Join(lines, " "))
		} else {
			fmt.Fprint(inv.Out, strings.Join(lines, "\n   "), "\n\n")
		}
	}
	return err
}

func describeJobs(ctx context.Context, api *client.Client, id string, withDetails bool) ([][]string, error) {
	refs, err := parseJobRefs(splitJobLists(id))
	if err != nil {
		return nil, err
	}
	q := client.TaskQuery{Everyone: true, Whole: true}
	if refs == nil {
		q.Since = time.Now().Add(-minJobAge)
	}
	jobs, err := queryJobs(ctx, api, q, refs)
	switch {
	case err != nil:
		return nil, err
	case jobs == nil && refs != nil:
		return nil, console.Failf(invalidJob)
	case jobs == nil:
		return [][]string{{"No jobs in the system"}}, nil
	case !selectsArrayTasks(refs):
		jobs = collapseArrays(jobs)
	}
	entries := make([][]string, len(jobs))
	for i, j := range jobs {
		entries[i] = j.describe()
		if gres := j.jobGRES(); withDetails && gres != "" {
			entries[i] = append(entries[i], "JOB_GRES="+gres)
		}
	}
	return entries, nil
}

func (j record) describe() []string {
	first := "JobId=" + j.rawID()
	if j.Array != 0 {
		first += fmt.Sprintf(" ArrayJobId=%d ArrayTaskId=%s", j.Array, j.arrayTaskID())
	}
	if limit := j.arrayLimit(); limit != "" {
		first += " ArrayTaskThrottle=" + limit
	}
	lines := []string{
		first + " JobName=" + j.name(),
		fmt.Sprintf("UserId=%s(%s)", j.User, j.uid()),
		fmt.Sprintf("Priority=%d Account=%s QOS=%s", j.priority(), j.account(), j.Priority),
		fmt.Sprintf("JobState=%s Reason=%s Dependency=%s", j.state().name, strings.ReplaceAll(j.reason(), " ", "_"), j.dependency()),
		fmt.Sprintf("Requeue=%s Restarts=%d BatchFlag=%d ExitCode=%s",
			cmp.Or(j.option("requeue"), "1"), j.Restarts, map[bool]int{true: 1}[j.isBatch()], j.exitCode()),
		fmt.Sprintf("RunTime=%s TimeLimit=%s TimeMin=%s", longDuration(j.elapsed()), j.formatLimit(longDuration, 0),
			formatTime(j.MinRuntime, longDuration, "N/A")),
		"SubmitTime=" + timestamp(&j.Submitted, ""),
		fmt.Sprintf("StartTime=%s EndTime=%s", timestamp(cmp.Or(j.startTime(), j.ExpectedStart, j.Begin), "Unknown"),
			timestamp(cmp.Or(j.Ended, j.RunsUntil), "Unknown")),
		"Partition=" + j.partition(),
		"NodeList=" + j.nodeList(),
		"BatchHost=" + j.batchHost(),
		fmt.Sprintf("NumNodes=%d NumCPUs=%d NumTasks=%s CPUs/Task=%s",
			j.nodes(), j.cpus(), cmp.Or(j.option("ntasks"), "1"), cmp.Or(j.option("cpus-per-task"), "1")),
		"TRES=" + j.tres(),
		"MinMemoryNode=" + formatMemory(j.MemoryMiB),
		"Command=" + j.command(),
		"WorkDir=" + j.Dir,
		"Comment=" + j.option("comment"),
		"StdErr=" + j.file("error"),
		"StdIn=" + j.file("input"),
		"StdOut=" + j.file("output"),
		"TresPerNode=" + strings.TrimPrefix(j.gresPerNode(), "N/A"),
	}
	// Omit the fields without a value, except NodeList.
	return slices.DeleteFunc(lines, func(line string) bool {
		isEmpty := strings.Index(line, "=") == len(line)-1
		return isEmpty && line != "NodeList="
	})
}

func describeNodes(ctx context.Context, api *client.Client, list string) ([][]string, error) {
	names, err := hostlist.Expand(list)
	if err != nil {
		return nil, err
	}
	nodes, err := listNodes(ctx, api)
	var entries [][]string
	for _, n := range nodes {
		if n.isOfKind || names != nil && !slices.Contains(names, n.Name) {
			continue
		}
		entries = append(entries, []string{
			"NodeName=" + n.Name,
			fmt.Sprintf("CPUAlloc=%d CPUTot=%d", n.usedCPUs(), n.totalCPUs()),
			"AvailableFeatures=" + n.featureList(),
			"Gres=" + n.gres(false /* onlyUsed */),
			"GresUsed=" + n.gres(true /* onlyUsed */),
			fmt.Sprintf("RealMemory=%d AllocMem=%d", n.MemoryMiB, n.MemoryMiB-n.FreeMemoryMiB),
			"State=" + strings.ToUpper(n.fullState()),
			"Partitions=" + strings.Join(n.partitions, ","),
			fmt.Sprintf("CfgTRES=cpu=%d,mem=%s,gres/gpu=%d", n.totalCPUs(), formatMemory(n.MemoryMiB), len(n.GPUs)),
			fmt.Sprintf("AllocTRES=cpu=%d,gres/gpu=%d", n.usedCPUs(), n.usedGPUs()),
		})
	}
	if err == nil && entries == nil && names != nil {
		err = fmt.Errorf("node %s not found: sinfo -N lists the nodes", list)
	}
	return entries, err
}

func describePartitions(ctx context.Context, api *client.Client, name string) ([][]string, error) {
	nodes, err := listNodes(ctx, api, strings.Fields(name)...)
	var entries [][]string
	// The nodes are ordered by partition, and each iteration consumes those of one.
	for len(nodes) > 0 {
		first := nodes[0]
		var group nodeGroup
		var cpus, gpus int
		var memory int64
		for ; len(nodes) > 0 && nodes[0].partition == first.partition; nodes = nodes[1:] {
			group = append(group, nodes[0])
			cpus += nodes[0].totalCPUs()
			gpus += len(nodes[0].GPUs)
			memory += nodes[0].MemoryMiB
		}
		if name != "" && name != first.partition {
			continue
		}
		defaults := "Default=" + map[bool]string{true: "YES", false: "NO"}[first.inDefault]
		if first.maxRun != "" || first.defaultRun != "" {
			defaults += fmt.Sprintf(" DefaultTime=%s MaxTime=%s", formatTime(first.defaultRun, longDuration, "NONE"), formatTime(first.maxRun, longDuration, "UNLIMITED"))
		}
		entries = append(entries, []string{
			"PartitionName=" + first.partition,
			defaults,
			"Nodes=" + group.names(),
			"PriorityJobFactor=1 PriorityTier=1",
			fmt.Sprintf("State=UP TotalCPUs=%d TotalNodes=%d", cpus, len(group)),
			fmt.Sprintf("TRES=cpu=%d,mem=%s,node=%d,gres/gpu=%d", cpus, formatMemory(memory), len(group), gpus),
		})
	}
	if err == nil && entries == nil && name != "" {
		err = fmt.Errorf("partition %s not found: sinfo lists the partitions", name)
	}
	return entries, err
}
