package task

import (
	"time"
)

// quickSuccession is the longest pause between two interrupts that count as one series. A Jupyter kernel or a debugger is
// interrupted many times in its life, and must not be cancelled for that.
const quickSuccession = 1500 * time.Millisecond

// cancelAfter is how many interrupts in quick succession cancel a task.
const cancelAfter = 3

// interrupts counts the Ctrl-Cs of the current series.
type interrupts struct {
	count int
	last  time.Time
}

// add counts one more. A series that has cancelled the task goes on, so that one more interrupt exits at any time.
func (i *interrupts) add(now time.Time) {
	if i.count < cancelAfter && now.Sub(i.last) >= quickSuccession {
		i.count = 0
	}
	i.count, i.last = i.count+1, now
}
