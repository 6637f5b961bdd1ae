// Package cycle is the scheduling cycle. For each queued task in rank order, it places the task, preempts for it, or
// reserves the next GPUs for it. A pass costs one attempt for each task that starts and for each sub-queue that is
// blocked.
package cycle
