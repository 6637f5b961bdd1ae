package podio

import (
	"bufio"
	"cmp"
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

// Logs returns a member's output: that of gpupool's own pods from their recordings, and that of adopted pods from the
// kubelet. why is the reason that the member has no container, if so.
func (rs *Recorders) Logs(ctx context.Context, id runner.ID, why string, o runner.LogOptions) (runner.Log, error) {
	pod, recorded, current := rs.lookup(id)
	switch {
	case why != "" && (pod == nil || !wrapper.LacksShell(pod)):
		return &log{in: io.NopCloser(strings.NewReader(wrapper.NotePrefix + why + "\n")), stderr: true}, nil
	case !recorded && pod == nil:
		return nil, fmt.Errorf("there is no output of member %s: %w", id, fs.ErrNotExist)
	case !recorded:
		return kubeletLog(ctx, rs.api, pod, o)
	}
	if current != nil && (!o.Follow || o.Tail > 0 || o.Last > 0) {
		select {
		case <-current:
		case <-time.After(outputPatience): // its node may be down
		case <-ctx.Done():
		}
	}
	return rs.archive.Logs(ctx, id, o)
}

// mainContainer names the container that a task's logs and exec mean: kubectl's default if the pod
// names one, else the first with GPUs.
func mainContainer(p *corev1.Pod) string {
	if name := p.Annotations["kubectl.kubernetes.io/default-container"]; name != "" {
		return name
	}
	for _, k := range p.Spec.Containers {
		if len(podinfo.GPUsIn(k.Resources.Limits)) > 0 || len(k.Resources.Claims) > 0 {
			return k.Name
		}
	}
	return p.Spec.Containers[0].Name
}

// openLog opens the kubelet's log of a pod's main container.
func openLog(ctx context.Context, a *kubeapi.Client, p *corev1.Pod, o *corev1.PodLogOptions) (io.ReadCloser, error) {
	o.Container = mainContainer(p)
	return a.Get().Namespace(p.Namespace).Resource("pods").Name(p.Name).SubResource("log").VersionedParams(o, a.Parameters).Stream(ctx)
}

// kubeletLog reads what kubectl logs shows. That has no offsets, so they are counted from its start.
func kubeletLog(ctx context.Context, a *kubeapi.Client, p *corev1.Pod, o runner.LogOptions) (runner.Log, error) {
	from := o.From
	if o.Tail > 0 || o.Last > 0 {
		in, err := openLog(ctx, a, p, &corev1.PodLogOptions{})
		if err != nil {
			return nil, logError(p, err)
		}
		defer in.Close()
		begin, err := tailOffset(in, o.Tail, o.Last)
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
	return &log{in: in, next: from}, nil
}

// logError says why the log of a pod cannot be read, and how the user can try it themselves.
func logError(p *corev1.Pod, err error) error {
	why := err.Error()
	switch kubeapi.StatusCode(err) {
	case http.StatusNotFound, http.StatusBadRequest: // the pod is gone, or has not started
		return fmt.Errorf("pod %s has no log: %w", p.Name, fs.ErrNotExist)
	case http.StatusForbidden:
		why = "the server lacks the permission"
	}
	return work.Errorf(work.CodeConflict, "cannot read the log of pod %s (%s); use: kubectl -n %s logs %s -c %s", p.Name, why, p.Namespace, p.Name, mainContainer(p))
}

// tailOffset returns the offset of the last lines, or the last bytes, of a text. A count of 0 means
// no limit.
func tailOffset(in io.Reader, lines int, last int64) (int64, error) {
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
		if previous == '\n' && lines > 0 {
			starts = append(starts[max(len(starts)+1-lines, 0):], size)
		}
		previous = b
	}
	offset := size - cmp.Or(max(last, 0), size)
	if len(starts) > 0 {
		offset = max(offset, starts[0])
	}
	return max(offset, 0), nil
}

// log is a runner.Log that reads from the kubelet.
type log struct {
	in       io.ReadCloser
	at, next int64
	stderr   bool
}

func (l *log) Read(b []byte) (int, error) {
	n, err := l.in.Read(b)
	l.at, l.next = l.next, l.next+int64(n)
	return n, err
}

// Last implements runner.Log.
func (l *log) Last() (at int64, stderr bool) { return l.at, l.stderr }

// Close implements runner.Log.
func (l *log) Close() error { return l.in.Close() }
