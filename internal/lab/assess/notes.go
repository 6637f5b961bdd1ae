package assess

import (
	"fmt"
	"time"
)

// addNotes adds caveats about missing data and the limits of the replay, which is the simulation of the measured
// workload under gpupool.
func (res *Result) addNotes(pools []*pool, o Options) {
	addNote := func(format string, args ...any) { res.Notes = append(res.Notes, fmt.Sprintf(format, args...)) }
	h := res.Hours
	if h.NoData > 0 {
		addNote("%s of the GPU hours have no sample. "+
			"They are left out of all percentages and of the replay: if pods kept running then, more GPUs were needed.",
			describeShare(h.NoData, h.All))
	}
	if h.Unknown > 0 {
		addNote("For %s of the allocated hours utilisation was not measured: "+
			"they count as neither idle nor busy, and keep whole GPUs in the replay.",
			describeShare(h.Unknown, h.Allocated))
	}
	if !res.HoldersKnown {
		addNote("The metrics do not say which pod or job has a GPU, so each GPU counts as permanently allocated. " +
			"Configure dcgm-exporter to map GPUs to pods (DCGM_EXPORTER_KUBERNETES=true) or to jobs (its HPC job mapping).")
	}
	if h.UsedUnallocated > 0 {
		addNote("%.1f GPU hours were used although no pod had the GPU: something bypasses Kubernetes. They keep whole GPUs in the replay.",
			h.UsedUnallocated)
	}
	shared, unprofiled := 0, 0
	for _, d := range res.history.devices {
		if d.sharedSteps > 0 {
			shared++
		}
		if d.profiledSteps == 0 && d.unprofiledSteps > 0 {
			unprofiled++
		}
	}
	if shared > 0 {
		addNote("%d GPUs are shared already (several pods at once for more than a step): "+
			"each counts as allocated to one pod with their combined utilisation.", shared)
	}
	// The assessment is based on DCGM's profiling metric (under either of its names), but some devices lack it.
	if unprofiled > 0 && (res.Metrics[0] == engineActive || res.Metrics[0] == engineRatio) {
		addNote("%d devices have %s only, without profiling metrics: it shows whether any kernel ran, not how much of the GPU it used.",
			unprofiled, gpuUtil)
	}
	for _, p := range pools {
		if !p.mig() {
			addNote("%s: no MIG support known to gpupool, so the replay uses no MIG slices (a known model can still be shared).", p.name)
		}
	}
	if res.To.Sub(res.From) < 7*24*time.Hour {
		addNote("The period is short: use at least a week, to cover working days and a weekend.")
	}
	addNote("Idle means that utilisation stayed below %.3g %% for %s. An idle GPU may still keep a latency-sensitive model in memory.",
		100*o.IdleBelow, res.IdleFor)
	addNote("Not modelled: multi-host gangs, the CPU and host memory of parked pods, and owners who opt out. " +
		"Pods that were queued arrive in the replay when they actually started. " +
		"Slices are sized with hindsight, from each pod's usage over the whole period.")
}

// describeShare never rounds a part down to nothing.
func describeShare(part, whole float64) string {
	if percent := 100 * part / whole; percent >= 0.1 {
		return fmt.Sprintf("%.1f %%", percent)
	}
	return "< 0.1 %"
}
