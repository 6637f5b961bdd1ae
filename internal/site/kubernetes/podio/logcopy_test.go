package podio

import (
	"context"
	"fmt"
	"io"
	"net/http"
	"strings"
	"sync"
	"testing"

	"github.com/gpupool/gpupool/internal/site/kubernetes/wrapper"

	corev1 "k8s.io/api/core/v1"

	"github.com/gpupool/gpupool/internal/site/kubernetes/kubetest"
	"github.com/gpupool/gpupool/internal/site/kubernetes/podinfo"
	"github.com/gpupool/gpupool/internal/site/runner"
	"github.com/gpupool/gpupool/internal/site/unittest"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
)

func podOfTask(phase corev1.PodPhase, annotations map[string]string) *corev1.Pod {
	return &corev1.Pod{
		ObjectMeta: metav1.ObjectMeta{Namespace: "research", Name: "train", Annotations: annotations},
		Spec:       corev1.PodSpec{Containers: []corev1.Container{{Name: podinfo.ContainerName}}},
		Status:     corev1.PodStatus{Phase: phase},
	}
}

// TestRecordingResumes: a server finds an unfinished recording, and a pod that has ended meanwhile.
func TestRecordingResumes(t *testing.T) {
	const head = wrapper.LineAttached + "\n" + wrapper.LineStarting + "\n"
	for name, c := range map[string]struct {
		stdout, stderr string // recorded before
		log            string // the kubelet's current file
		want, note     string
	}{
		"nothing new":             {stdout: "a\r\nb", log: head + "a\nb", want: "a\r\nb"},
		"repeated lines":          {stdout: "x\nx\n", log: head + "x\nx\nx\n", want: "x\nx\nx\n", note: noteDegraded},
		"half a line":             {stdout: "a\nb\r1", stderr: "w\n", log: head + "w\na\nb\r12\nc", want: "a\nb\r12\nc", note: noteDegraded},
		"half a progress bar":     {stdout: "a\n", stderr: "\r1%", log: head + "a\n\r1%\r2%\n", want: "a\n\r1%\r2%\n", note: noteDegraded},
		"an earlier note":         {stdout: "a\n", stderr: "\r1%\r" + wrapper.NotePrefix + noteDegraded + "\n", log: head + "a\nb\n", want: "a\nb\n", note: noteDegraded},
		"rotated before the end":  {stdout: "a\nb\nc\nx\nx\n", log: "c\nx\nx\nx\nd\n", want: "a\nb\nc\nx\nx\nx\nd\n", note: noteDegraded},
		"rotated after the end":   {stdout: "a\nb\n", log: "y\nz\n", want: "a\nb\ny\nz\n", note: noteGap},
		"rotated, repeated lines": {stdout: "x\nx\nx\n", log: "x\nx\n", want: "x\nx\nx\nx\nx\n", note: noteGap},
		"pod deleted":             {stdout: "a\n", want: "a\n", note: noteNoLog},
	} {
		t.Run(name, func(t *testing.T) {
			a := kubetest.NewClient(t, func(w http.ResponseWriter, r *http.Request) {
				if c.log == "" {
					http.NotFound(w, r)
				}
				fmt.Fprint(w, c.log)
			})
			var wait sync.WaitGroup
			rs := NewRecorders(a)
			kubetest.Must(t, rs.EnableRecording(t.Context(), &wait, t.TempDir()))
			id := runner.ID{Task: 1, Epoch: 1}
			before, err := rs.archive.Record(id, "ann")
			kubetest.Must(t, err)
			fmt.Fprint(before.Stream(false), c.stdout)
			fmt.Fprint(before.Stream(true), c.stderr)
			before.Close(false)

			rs.Observe(id, podOfTask(corev1.PodSucceeded, map[string]string{wrapper.Annotation: "0"}), false)
			wait.Wait()
			stdout, stderr := readRecording(t.Context(), t, rs, id)
			if note := strings.TrimPrefix(stderr, c.stderr); stdout != c.want || !strings.Contains(note, c.note) || (note == "") != (c.note == "") {
				t.Errorf("got %q with the note %q; want %q with %q", stdout, note, c.want, c.note)
			}
			unittest.Equal(t, "merged", isMerged(t, rs, id), stdout != c.stdout)
		})
	}
}

func isMerged(t *testing.T, rs *Recorders, id runner.ID) bool {
	t.Helper()
	l, err := rs.Logs(t.Context(), id, "", runner.LogOptions{})
	kubetest.Must(t, err)
	defer l.Close()
	m, ok := l.(runner.MergeReporter)
	return ok && m.Merged()
}

// Every run of such an image would fail.
func TestOutputWithoutTheWrapperIsNeverMarked(t *testing.T) {
	rs := startRecorders(t, kubetest.NewClient(t, func(w http.ResponseWriter, _ *http.Request) { fmt.Fprint(w, "a\nb\n") }))
	id := runner.ID{Task: 1, Epoch: 1}
	before, err := rs.archive.Record(id, "ann")
	kubetest.Must(t, err)
	fmt.Fprint(before.Stream(false), "a\n")
	before.MarkInputCut()
	before.Close(false)
	rs.Observe(id, podOfTask(corev1.PodSucceeded, nil), false)
	rs.wg.Wait()
	unittest.Equal(t, "output", readLog(t, rs, "", runner.LogOptions{}), "a\nb\n")
	unittest.Equal(t, "merged", isMerged(t, rs, id), false)
}

// A new leader has no recording, so all output comes from the kubelet's log. A rolling upgrade must not fail every run.
func TestOutputIsNotMarkedWithoutARestart(t *testing.T) {
	rs := startRecorders(t, kubetest.NewClient(t, func(w http.ResponseWriter, _ *http.Request) {
		fmt.Fprint(w, wrapper.LineAttached+"\n"+wrapper.LineStarting+"\na\n")
	}))
	id, pod := runner.ID{Task: 1, Epoch: 1}, podOfTask(corev1.PodSucceeded, map[string]string{})
	wrapper.Wrap(pod, runner.Spec{})
	rs.Observe(id, pod, false)
	unittest.Equal(t, "output", readLog(t, rs, "", runner.LogOptions{}), "a\n")
	unittest.Equal(t, "merged", isMerged(t, rs, id), false)
}

func readRecording(ctx context.Context, t *testing.T, rs *Recorders, id runner.ID) (stdout, stderr string) {
	t.Helper()
	l, err := rs.archive.Logs(ctx, id, runner.LogOptions{Follow: true})
	kubetest.Must(t, err)
	defer l.Close()
	for buf := make([]byte, 1024); ; {
		n, err := l.Read(buf)
		if err != nil {
			return stdout, stderr
		}
		if _, isStderr := l.LastReadPosition(); isStderr {
			stderr += string(buf[:n])
		} else {
			stdout += string(buf[:n])
		}
	}
}

// TestOtherReplicasOffset: a replica without the recording must not let a client skip what a rotated log still has.
func TestOtherReplicasOffset(t *testing.T) {
	var wait sync.WaitGroup
	rs := NewRecorders(kubetest.NewClient(t, func(w http.ResponseWriter, _ *http.Request) { fmt.Fprint(w, "y\nz\n") }))
	kubetest.Must(t, rs.EnableRecording(t.Context(), &wait, t.TempDir()))
	id := runner.ID{Task: 1, Epoch: 1}
	rs.Observe(id, podOfTask(corev1.PodSucceeded, map[string]string{wrapper.Annotation: "0"}), false)
	rs.ensureRecording(id)
	wait.Wait()
	l, err := rs.archive.Logs(t.Context(), id, runner.LogOptions{From: 20 << 20})
	kubetest.Must(t, err)
	defer l.Close()
	if text, err := io.ReadAll(l); string(text) != wrapper.NotePrefix+noteGap+"\ny\nz\n" || err != nil {
		t.Errorf("got %q, %v", text, err)
	}
}

func TestForbiddenLog(t *testing.T) {
	a := kubetest.NewClient(t, func(w http.ResponseWriter, _ *http.Request) { w.WriteHeader(http.StatusForbidden) })
	_, err := kubeletLog(t.Context(), a, podOfTask(corev1.PodRunning, nil), runner.LogOptions{})
	if err == nil || !strings.Contains(err.Error(), "kubectl -n research logs train -c task") {
		t.Errorf("got %v; want the kubectl command", err)
	}
}

func TestHandshakeIsNotRecorded(t *testing.T) {
	var out strings.Builder
	h := newHandshake(&out)
	for _, b := range []byte("\r\n" + wrapper.LineAttached + "\r\n:\r\n" + wrapper.LineStarting + "\r\n$ " + wrapper.LineAttached + "\n") {
		_, err := h.Write([]byte{b})
		kubetest.Must(t, err)
	}
	if want := "$ " + wrapper.LineAttached + "\n"; out.String() != want || !h.attached.fired() {
		t.Errorf("got %q, want %q", out.String(), want)
	}
}

func TestHostPorts(t *testing.T) {
	rs := NewRecorders(nil)
	port, err := rs.HostPort(runner.ID{Task: 1, Epoch: 1}, "a")
	kubetest.Must(t, err)
	pod := podOfTask(corev1.PodRunning, map[string]string{AnnotationPort: fmt.Sprint(port)})

	rs = NewRecorders(nil) // after a restart, another gang has that port
	rs.Observe(runner.ID{Task: 2, Epoch: 1, Member: 1}, pod, false)
	if got, err := rs.HostPort(runner.ID{Task: 2, Epoch: 1}, "a"); got != port || err != nil {
		t.Errorf("member 0 got %d, %v; member 1 has %d", got, err, port)
	}
	if got, err := rs.HostPort(runner.ID{Task: 1, Epoch: 1}, "a"); got == port || err != nil {
		t.Errorf("two gangs got port %d, %v", got, err)
	}
}
