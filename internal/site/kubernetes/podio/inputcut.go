package podio

import (
	"context"
	"slices"
	"time"

	corev1 "k8s.io/api/core/v1"

	"github.com/gpupool/gpupool/internal/site/kubernetes/podinfo"
	"github.com/gpupool/gpupool/internal/site/kubernetes/wrapper"
)

// A stream that ends without an exit status need not have cut the program's input. The connection is also reset when the
// program exits with input unread, as head does. The input was cut if the way to the pod is down, or the program ran on.

// clockSlack allows for a node whose clock is ahead of the server's.
const clockSlack = time.Second

// noteBrokenInput is called as soon as the stream with the pod's stdin has ended without an exit status.
func (r *recorder) noteBrokenInput(ctx context.Context) {
	r.inputBrokeAt.Store(new(time.Now()))
	probe, cancel := r.cancelWhenDrained(ctx)
	defer cancel()
	log, err := openLog(probe, r.parent.api, r.pod.Load(), &corev1.PodLogOptions{LimitBytes: new(int64(1))})
	switch {
	case err == nil:
		log.Close()
	case ctx.Err() == nil:
		r.out.MarkInputCut()
	}
}

// outlivedItsInput reports whether the container has ended, and did so after the stream with its stdin broke.
func (r *recorder) outlivedItsInput() bool {
	brokeAt := r.inputBrokeAt.Load()
	return brokeAt != nil && slices.ContainsFunc(r.pod.Load().Status.ContainerStatuses, func(s corev1.ContainerStatus) bool {
		return s.Name == podinfo.ContainerName && s.State.Terminated != nil && s.State.Terminated.FinishedAt.After(brokeAt.Add(clockSlack))
	})
}

// markIfMerged tells clients that expect two streams that the output came from the kubelet's log because its stream was
// cut. A mere reset does not count, or pipelines through head would fail at random. A terminal and a pod without the
// wrapper never have two streams.
func (r *recorder) markIfMerged() {
	pod := r.pod.Load()
	hasTwoStreams := wrapper.IsWrapped(pod) && !podinfo.TaskContainer(pod).TTY
	ownStreamWasCut := r.inputBrokeAt.Load() != nil && r.parent.archive.InputWasCut(r.id) // not that of an earlier leader
	if hasTwoStreams && r.copiedFromLog && (r.resumedAfterRestart || ownStreamWasCut) {
		r.out.MarkMerged()
	}
}
