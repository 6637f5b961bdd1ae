package commands

import (
	"time"

	"github.com/gpupool/gpupool/client/apitype"
	"github.com/gpupool/gpupool/internal/core/work"
)

// withEarlierAttempts implements sacct --duplicates. It puts before each job its attempts that had not ended by since.
// As in Slurm, an attempt counts as submitted when the one before it ended.
func withEarlierAttempts(jobs []record, since time.Time) (lines []record) {
	for _, j := range jobs {
		last := *j.Task
		for _, a := range j.EarlierAttempts {
			if !a.Ended.Before(since) {
				lines = append(lines, attemptRecord(last, a))
			}
			last.Submitted = a.Ended
			if last.Started != nil && last.Started.Equal(a.Started) { // It has not run since.
				last.Started, last.Kind = nil, ""
			}
		}
		lines = append(lines, record{Task: &last})
	}
	return lines
}

// attemptRecord shows an attempt as a job that has ended. What a job consumed is known only in total, so that stays on its
// last line.
func attemptRecord(t apitype.Task, a apitype.EarlierAttempt) record {
	t.State, t.Reason = string(work.StateCancelled), apitype.Reason{Code: a.Code}
	t.Started, t.Ended, t.Exit, t.MaxRuntime = &a.Started, &a.Ended, a.Exit, a.MaxRuntime
	if a.Pool != t.Pool || a.Partition != t.Partition {
		t.PartitionAliases = nil
	}
	t.Pool, t.Partition, t.Kind = a.Pool, a.Partition, a.Kind
	t.Members, t.Consumed = nil, nil
	return record{Task: &t, requeued: true}
}

// requeueCode abbreviates the state of an attempt that was requeued for a reason.
func requeueCode(reason work.Code) string {
	switch reason {
	case work.Preempted:
		return "PR"
	case work.HostLost, work.GPUFailed:
		return "NF"
	default:
		return "RQ"
	}
}
