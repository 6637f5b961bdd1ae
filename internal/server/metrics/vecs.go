package metrics

import "github.com/prometheus/client_golang/prometheus"

// vecs holds the counters and histograms that are updated as events occur.
//
// In the metrics' names, a carve is the creation of a slice (a whole GPU, a MIG instance or a share of a GPU). A move is
// the suspension (park), resumption (wake), resizing or migration of a task.
type vecs struct {
	submitted, rejected, ended, requeued           *prometheus.CounterVec
	tenantSubmitted, tenantEnded, tenantPlaced     *prometheus.CounterVec
	tenantWaited                                   *prometheus.CounterVec
	wait, start, run, sliceCreation, move          *prometheus.HistogramVec
	sliceFailures, faults, moveFailed, freeRetries *prometheus.CounterVec
	moveDropped                                    *prometheus.CounterVec
	modeChanges, fallbacks, scaleOuts              *prometheus.CounterVec
	facts                                          *prometheus.CounterVec
	step, journal                                  *prometheus.HistogramVec
	driverCalls                                    *prometheus.HistogramVec
	driverErrors                                   *prometheus.CounterVec
	snapshotFailures                               prometheus.Counter
}

func (m *Metrics) newVecs() vecs {
	// Waits and runs last from seconds to weeks; calls from microseconds to a minute.
	taskBuckets := []float64{1, 5, 15, 60, 300, 900, 1800, 3600, 4 * 3600, 12 * 3600, 24 * 3600, 4 * 24 * 3600, 14 * 24 * 3600}
	operationBuckets := []float64{0.01, 0.1, 0.5, 1, 2.5, 5, 10, 30, 60, 120, 300}
	commitBuckets := []float64{0.00001, 0.0001, 0.0005, 0.001, 0.0025, 0.005, 0.01, 0.025, 0.05, 0.1, 0.25, 0.5, 1, 5}
	return vecs{
		submitted: m.counter("gpupool_tasks_submitted_total", "Accepted tasks.", "pool", "priority", "class"),
		rejected:  m.counter("gpupool_submissions_rejected_total", "Rejected submissions, by error code.", "pool", "reason"),
		ended: m.counter("gpupool_tasks_ended_total", "Ended tasks, by final state (succeeded, failed, cancelled, expired) and reason.",
			"pool", "class", "state", "reason"),
		requeued: m.counter("gpupool_tasks_requeued_total", "Requeues, including preemptions, by reason.", "pool", "reason"),

		tenantSubmitted: m.counter("gpupool_tenant_tasks_submitted_total", "Accepted tasks of a tenant.", "tenant"),
		tenantEnded:     m.counter("gpupool_tenant_tasks_ended_total", "Ended tasks of a tenant, by final state.", "tenant", "state"),
		tenantPlaced:    m.counter("gpupool_tenant_tasks_placed_total", "Placements of a tenant's tasks.", "tenant"),
		tenantWaited:    m.counter("gpupool_tenant_wait_seconds_total", "Total queue wait of those placements.", "tenant"),

		wait: m.histogram(taskBuckets, "gpupool_task_wait_seconds", "Queue wait until placement. Exemplars carry task IDs.",
			"pool", "priority"),
		start: m.histogram(operationBuckets, "gpupool_task_start_seconds",
			"Time from placement to running: slice creation and process start.", "pool"),
		run: m.histogram(taskBuckets, "gpupool_task_run_seconds", "Run time of ended tasks over all attempts. Exemplars carry task IDs.",
			"pool", "class"),
		sliceCreation: m.histogram(operationBuckets, "gpupool_carve_seconds", "Time from placement until the slices are created.",
			"model", "profile"),
		move: m.histogram(operationBuckets, "gpupool_move_seconds", "Duration of moves by kind: park (until the GPUs are free), "+
			"wake (until the task runs), resize (in place), restart and move (from the signal until it runs again).",
			"pool", "move"),

		sliceFailures: m.counter("gpupool_carves_failed_total", "Slice creations that failed or timed out, counted per GPU.",
			"pool", "model"),
		faults: m.counter("gpupool_gpu_faults_total", "Application faults that the hardware reported, by code, since the server started.",
			"pool", "model", "code"),
		moveFailed: m.counter("gpupool_moves_failed_total", "Moves that failed and were rolled back.", "pool", "move"),
		moveDropped: m.counter("gpupool_moves_dropped_total", "Planned moves that were no longer useful when they were due.",
			"pool", "move"),
		freeRetries: m.counter("gpupool_free_retries_total", "Retries after slices could not be freed.", "pool"),

		modeChanges: m.counter("gpupool_pool_mode_changes_total", "Runtime changes of a pool's mode, by the new mode.", "pool", "mode"),
		fallbacks:   m.counter("gpupool_pool_fallbacks_total", "Automatic fallbacks to static mode since the server started.", "pool"),
		scaleOuts:   m.counter("gpupool_pool_scaleouts_total", "Scale-out requests for more GPUs.", "pool"),

		facts:   m.counter("gpupool_facts_total", "Committed journal records, by kind.", "kind"),
		step:    m.histogram(commitBuckets, "gpupool_engine_step_seconds", "Scheduler time per event, averaged over each commit."),
		journal: m.histogram(commitBuckets, "gpupool_journal_commit_seconds", "Journal commit latency."),

		snapshotFailures: m.counter("gpupool_journal_snapshot_failures_total",
			"Snapshots that could not be stored. The journal grows, and start-up slows, until one succeeds.").WithLabelValues(),

		driverCalls:  m.histogram(operationBuckets, "gpupool_driver_call_seconds", "Duration of successful driver calls.", "driver", "op"),
		driverErrors: m.counter("gpupool_driver_errors_total", "Failed driver calls, by error code.", "driver", "op", "code"),
	}
}
