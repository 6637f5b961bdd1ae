// Package site defines the interface between the scheduler and a site: a backend that has GPUs and runs tasks, such as
// the local machine, a Kubernetes cluster or a simulation. Each host belongs to one site. A program is the process tree
// or pod of one gang member, and a slice is a whole GPU, a MIG instance or a share of a GPU.
//
// Sites are level-triggered. They receive the desired state, possibly more than once, and report the observed
// state. A site makes no decisions and does not retry, because the engine retries with backoff. Its cost may grow
// with the number of hosts, but it never blocks the caller.
package site

import (
	"context"
	"time"

	"github.com/gpupool/gpupool/internal/core/work"
	"github.com/gpupool/gpupool/internal/site/driver"
	"github.com/gpupool/gpupool/internal/site/runner"
)

// Site manages the GPUs and programs of a set of hosts. Every implementation must pass sitetest.Run.
type Site interface {
	// Watch starts reporting inventory and results, until ctx is cancelled. The returned function waits for the
	// site's goroutines to exit. Slices and programs outlive the watch.
	Watch(ctx context.Context, reports Reports) (wait func())

	// EnqueueCommand enqueues a change of the desired state. The result arrives through Reports. An error means that
	// the command is stale and must not be retried: a newer revision was accepted for the same slices or program, or it
	// would recreate freed slices or restart a stopped program.
	EnqueueCommand(w work.Command) error

	Programs
}

// Programs gives access to the logs, input and ports of a site's programs.
type Programs interface {
	runner.LogReader
	runner.TaskAccess

	// ValidateContainer returns an error if the site does not allow the image, volumes or network.
	ValidateContainer(c work.Container) error
}

// Reports receives a site's observations. Its methods must be safe for concurrent use.
type Reports interface {
	// ReportInventory reports the site's inventory. Anything missing from it is gone, unless it is marked as partial.
	ReportInventory(inv driver.Inventory)
	// ReportUsage reports the utilization of each slice. since is the time since the previous report.
	ReportUsage(samples []driver.Sample, since time.Duration)
	// ReportPrograms reports the owners of all known programs, so that the engine can stop orphans.
	ReportPrograms(owners []work.Owner)

	// Done reports that a command succeeded. For new slices, devices has their device IDs, in order. For a
	// suspended program it has the devices that it must resume on, and is empty if any will do.
	Done(w work.Command, devices []string)
	// Progress is the heartbeat of a slow command. The engine times a command out after 30 s of silence, so a site
	// must call this at least every 10 s.
	Progress(w work.Command, status string)
	// Failed reports that a command failed. After a failed watch or stop, the program's state is unknown and it
	// may still be running.
	Failed(w work.Command, err error)
	// Ended reports that all processes of a program have exited. An unknown program is reported as lost. A nil
	// result means that the exit is stored and the site may forget it. After an error, the site must report the
	// exit again on the next command for that program.
	Ended(o work.Owner, exit work.Exit) error
}

// ActivityReports is an optional extension of Reports, for sites that can detect whether a program is in use.
type ActivityReports interface {
	// MayPark reports whether a program may be parked (suspended) when it is idle. Activity matters only then.
	MayPark(o work.Owner) bool
	// ReportActivity reports that a program is in use, even if its GPUs are idle. For a suspended program, wakeReason
	// describes the pending request, and the report is repeated until the program is resumed.
	ReportActivity(o work.Owner, wakeReason string)
	// WaitsForJob reports whether a parked task was woken, and cannot take its GPUs back from whoever has them.
	WaitsForJob(o work.Owner) bool
}
