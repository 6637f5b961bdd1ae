package podio

import (
	"bufio"
	"context"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"net/http"
	"strings"
	"time"

	corev1 "k8s.io/api/core/v1"

	"github.com/gpupool/gpupool/internal/core/work"
	"github.com/gpupool/gpupool/internal/site/kubernetes/kubeapi"
	"github.com/gpupool/gpupool/internal/site/kubernetes/podinfo"
	"github.com/gpupool/gpupool/internal/site/kubernetes/wrapper"
	"github.com/gpupool/gpupool/internal/site/runner"
)

// Logs returns the output of a task's member. Pods that gpupool created are served from the server's recording, and
// other controllers' pods from the kubelet. startFailure is set if the container never started, and is then returned as
// the output.
func (rs *Recorders) Logs(ctx context.Context, id runner.ID, startFailure string, o runner.LogOptions) (runner.Log, error) {
	pod, recorded, caughtUp := rs.ensureRecording(id)
	switch {
	// A pod whose image lacks a shell is the exception: its recording explains that the task is restarted.
	case startFailure != "" && (pod == nil || !wrapper.LacksShell(pod)):
		return &logReader{ReadCloser: io.NopCloser(strings.NewReader(wrapper.NotePrefix + startFailure + "\n")), stderr: true}, nil
	case !recorded && pod == nil:
		return nil, fmt.Errorf("there is no output of member %s: %w", id, fs.ErrNotExist)
	case !recorded:
		return kubeletLog(ctx, rs.api, pod, o)
	}
	// A one-time read or a tail depends on where the output ends, so wait until the recording is up to date.
	if caughtUp != nil && (!o.Follow || o.Tail > 0 || o.TailBytes > 0) {
		select {
		case <-caughtUp:
		case <-time.After(logSyncTimeout): // The node may be down, so serve what is recorded.
		case <-ctx.Done():
		}
	}
	return rs.archive.Logs(ctx, id, o)
}

// openLog opens the kubelet's log of a pod's main container.
func openLog(ctx context.Context, a *kubeapi.Client, p *corev1.Pod, o *corev1.PodLogOptions) (io.ReadCloser, error) {
	o.Container = podinfo.MainContainer(p).Name
	return a.PodRequest(http.MethodGet, p, "log").VersionedParams(o, a.Parameters).Stream(ctx)
}

// kubeletLog reads the log that kubectl logs shows. The API has no byte offsets, so they are counted from the start of
// the log.
func kubeletLog(ctx context.Context, a *kubeapi.Client, p *corev1.Pod, o runner.LogOptions) (runner.Log, error) {
	from := o.From
	if o.Tail > 0 || o.TailBytes > 0 {
		in, err := openLog(ctx, a, p, &corev1.PodLogOptions{})
		if err != nil {
			return nil, logError(p, err)
		}
		defer in.Close()
		begin, err := tailOffset(in, o.Tail, o.TailBytes)
		if err != nil {
			return nil, logError(p, err)
		}
		from = max(from, begin)
	}
	in, err := openLog(ctx, a, p, &corev1.PodLogOptions{Follow: o.Follow})
	if err != nil {
		return nil, logError(p, err)
	}
	if _, err := io.CopyN(io.Discard, in, from); err != nil && !errors.Is(err, io.EOF) {
		return nil, errors.Join(logError(p, err), in.Close())
	}
	return &logReader{ReadCloser: in, next: from}, nil
}

// logError says why the log of a pod cannot be read, and how the user can try it themselves.
func logError(p *corev1.Pod, err error) error {
	reason := err.Error()
	switch kubeapi.StatusCode(err) {
	case http.StatusNotFound, http.StatusBadRequest: // the pod is gone, or has not started
		return fmt.Errorf("pod %s has no log: %w", p.Name, fs.ErrNotExist)
	case http.StatusForbidden:
		reason = "the server lacks the permission"
	}
	return work.Conflictf("cannot read the log of pod %s (%s); use: kubectl -n %s logs %s -c %s",
		p.Name, reason, p.Namespace, p.Name, podinfo.MainContainer(p).Name)
}

// tailOffset returns the offset of the last lines, or the last bytes, of a text. A count of 0 means
// no limit.
func tailOffset(in io.Reader, maxLines int, maxBytes int64) (int64, error) {
	var starts []int64 // of the last lines, the oldest first
	var size int64
	reader := bufio.NewReader(in)
	for previous := byte('\n'); ; size++ {
		b, err := reader.ReadByte()
		if errors.Is(err, io.EOF) {
			break
		}
		if err != nil {
			return 0, err
		}
		if previous == '\n' && maxLines > 0 {
			// A line starts at this offset. Keep only the last maxLines such offsets.
			starts = append(starts[max(len(starts)+1-maxLines, 0):], size)
		}
		previous = b
	}
	var offset int64
	if maxBytes > 0 {
		offset = size - maxBytes
	}
	if len(starts) > 0 {
		offset = max(offset, starts[0])
	}
	return max(offset, 0), nil
}

// logReader is a runner.Log that reads from the kubelet.
type logReader struct {
	io.ReadCloser
	at, next int64 // byte offsets of the last read and of the next one
	stderr   bool
}

func (l *logReader) Read(b []byte) (int, error) {
	n, err := l.ReadCloser.Read(b)
	l.at, l.next = l.next, l.next+int64(n)
	return n, err
}

// LastReadPosition implements runner.Log.
func (l *logReader) LastReadPosition() (at int64, stderr bool) { return l.at, l.stderr }
