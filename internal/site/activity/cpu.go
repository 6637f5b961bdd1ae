package activity

import (
	"time"

	"github.com/gpupool/gpupool/internal/site/proc"
)

// A task's processes are busy if they used busyCPU of CPU time within busyWindow, which is 15 % of a core. Answering an
// idle JupyterLab tab takes about 1 %. To allow for an overloaded host, they are also busy if one of them was runnable
// for busyRunnable.
const (
	busyWindow   = 4 * time.Second
	busyCPU      = 600 * time.Millisecond
	busyRunnable = 3 * time.Second
)

type cpuReading struct {
	at       time.Time
	used     time.Duration
	runnable map[int]time.Duration
}

// cpuMeter holds the readings of the last busyWindow, plus the one reading before it.
type cpuMeter []cpuReading

// busy takes a reading, and reports whether the processes are CPU-busy.
func (m *cpuMeter) busy(now time.Time, pids []int) bool {
	r := cpuReading{at: now, runnable: map[int]time.Duration{}}
	for _, pid := range pids {
		r.used += proc.CPUTime(pid)
		r.runnable[pid] = proc.RunnableTime(pid)
	}
	return m.add(r)
}

// add appends a reading, and reports whether the processes were busy since the oldest one that is kept.
func (m *cpuMeter) add(r cpuReading) bool {
	*m = append(*m, r)
	for len(*m) > 1 && r.at.Sub((*m)[1].at) >= busyWindow {
		*m = (*m)[1:]
	}
	first := (*m)[0]
	// If the readings span more than busyWindow, the thresholds grow in proportion.
	scale := float64(max(r.at.Sub(first.at), busyWindow)) / float64(busyWindow)
	for pid, runnable := range r.runnable {
		if float64(runnable-first.runnable[pid]) >= scale*float64(busyRunnable) {
			return true
		}
	}
	return float64(r.used-first.used) >= scale*float64(busyCPU)
}
