package state

import (
	"fmt"
	"slices"
	"time"

	"github.com/gpupool/gpupool/internal/core/work"
)

// A GPU fault is taken to explain an exit if it occurred at most faultBefore earlier. Faults and exits are reported
// independently and can arrive out of order, so a fault up to FaultAfter later also counts.
const (
	faultBefore = time.Minute
	FaultAfter  = 5 * time.Second
)

// FaultNote returns a suffix for a task's failure message, or "" if the fault was not close to the task's end.
func FaultNote(f FaultRecord, end work.Time) string {
	before := end.Sub(f.At)
	if before > faultBefore || before < -FaultAfter {
		return ""
	}
	when := before.Round(time.Second).String() + " before"
	if before < time.Second {
		when = "as it ended"
	}
	return "; " + f.String() + " was reported on its slice " + when
}

// FaultBeforeExit describes a fault that was reported shortly before the task ended, if any.
func (t *Task) FaultBeforeExit(end work.Time) string {
	if t.Fault == nil || t.Fault.Epoch != t.Epoch {
		return ""
	}
	return FaultNote(*t.Fault, end)
}

// DescribeFaults says which GPU faults the task's program has caused, or returns "".
func (t *Task) DescribeFaults() string {
	switch t.Faults {
	case 0:
		return ""
	case 1:
		return fmt.Sprintf("its program caused %s on GPU %d at %s", t.Fault, t.Fault.GPU, t.Fault.At.Text())
	}
	return fmt.Sprintf("its program caused %d faults, most recently %s on GPU %d at %s", t.Faults, t.Fault, t.Fault.GPU, t.Fault.At.Text())
}

// LastRunTime is the time from the task's last start until its end, or until now.
func (t *Task) LastRunTime(now work.Time) time.Duration {
	if t.HasEnded() {
		now = t.Ended
	}
	return now.Sub(t.StartedAt)
}

// SimilarTo reports whether two tasks of one tenant share an array or a command.
func (t *Task) SimilarTo(o *Task) bool {
	sameArray := t.Array != 0 && t.Array == o.Array
	return t.Tenant() == o.Tenant() && (sameArray || slices.Equal(t.Spec.Command, o.Spec.Command) && t.Spec.Image == o.Spec.Image)
}
