package podio

import (
	"bufio"
	"cmp"
	"errors"
	"fmt"
	"io"
	"net/http"
	"path"
	"testing"
	"time"

	corev1 "k8s.io/api/core/v1"
	"k8s.io/streaming/pkg/httpstream"
	"k8s.io/streaming/pkg/httpstream/spdy"

	"github.com/gpupool/gpupool/internal/site/kubernetes/kubetest"
	"github.com/gpupool/gpupool/internal/site/kubernetes/podinfo"
	"github.com/gpupool/gpupool/internal/site/kubernetes/wrapper"
	"github.com/gpupool/gpupool/internal/site/runner"
	"github.com/gpupool/gpupool/internal/site/unittest"
)

// successStatus ends a session without an error (ServeAttach and ServeExec in the kubelet's cri/streaming/remotecommand).
const successStatus = `{"status": "Success"}`

// acceptStreams is the kubelet's side of attach and exec over SPDY, and returns nil for a WebSocket. The client opens
// four streams: error, stdin, stdout, and stderr or resize (createStreams in client-go's tools/remotecommand/v2.go and v3.go).
func acceptStreams(w http.ResponseWriter, r *http.Request) (streams map[string]httpstream.Stream, end func()) {
	if _, err := httpstream.Handshake(r, w, []string{"v4.channel.k8s.io"}); err != nil {
		return nil, nil
	}
	opened := make(chan httpstream.Stream, 4)
	conn := spdy.NewResponseUpgrader().UpgradeResponse(w, r, func(s httpstream.Stream, replied <-chan struct{}) error {
		go func() {
			<-replied
			opened <- s
		}()
		return nil
	})
	streams = map[string]httpstream.Stream{}
	for range 4 {
		s := <-opened
		streams[s.Headers().Get(corev1.StreamType)] = s
	}
	return streams, func() {
		for _, s := range streams {
			_ = s.Close()
		}
		<-conn.CloseChan()
		_ = conn.Close()
	}
}

// TestRecorderStartsWrappedCommand plays the wrapper of a command that echoes its input.
func TestRecorderStartsWrappedCommand(t *testing.T) {
	for _, tty := range []bool{false, true} {
		startLine := make(chan string, 1)
		rs := startRecorders(t, kubetest.NewClient(t, func(w http.ResponseWriter, r *http.Request) {
			if path.Base(r.URL.Path) == "log" {
				return
			}
			streams, end := acceptStreams(w, r)
			if streams == nil {
				return
			}
			defer end()
			stdin, stderr := bufio.NewScanner(streams["stdin"]), cmp.Or(streams["stderr"], streams["stdout"])
			for stdin.Scan() && stdin.Text() == "" {
				fmt.Fprintln(stderr, wrapper.LineAttached)
			}
			startLine <- stdin.Text()
			fmt.Fprint(stderr, wrapper.LineStarting+"\nready\n")
			for stdin.Scan() {
				fmt.Fprintln(stderr, stdin.Text())
			}
			fmt.Fprint(streams["error"], successStatus)
		}))
		pod := func() kubetest.PodBuilder {
			return kubetest.MakePod("p").Annotation(wrapper.Annotation, "1").With(func(p *corev1.Pod) {
				p.Status.PodIP = "192.0.2.1"
				p.Spec.Containers[0] = corev1.Container{Name: podinfo.ContainerName, Stdin: true, StdinOnce: !tty, TTY: tty}
			})
		}
		id := runner.ID{Task: 1, Epoch: 1}
		rs.Observe(id, pod().Pod, false)
		rs.Observe(id, pod().RunningOn("n").Pod, false)
		in, err := rs.Input(t.Context(), id)
		kubetest.Must(t, err)
		unittest.Contains(t, "start line", <-startLine, "MASTER_ADDR-192.0.2.1")
		unittest.Contains(t, "exec", rs.WrapWithPeerEnv(id, pod().Pod, nil), "MASTER_ADDR-192.0.2.1")
		fmt.Fprintln(in, "hello")
		output, err := rs.Logs(t.Context(), id, "", runner.LogOptions{Follow: true})
		kubetest.Must(t, err)
		const want = "ready\nhello\n"
		got, err := io.ReadAll(io.LimitReader(output, int64(len(want))))
		kubetest.Must(t, errors.Join(err, output.Close()))
		unittest.Equal(t, "output", string(got), want)
		rs.Observe(id, pod().Exited(0).Pod, false)
		kubetest.Must(t, in.End(t.Context()))
		rs.wg.Wait()
		_, err = rs.Input(t.Context(), id)
		unittest.Equal(t, "input after a clean end", err, runner.ErrNotRunning)
	}
}

// TestInputIsCutWithItsStream: the stream ends without an exit status.
func TestInputIsCutWithItsStream(t *testing.T) {
	for name, c := range map[string]struct {
		logStatus int
		runsOn    time.Duration
		want      error
		rest      string // output that only the kubelet's log has
		isMerged  bool
	}{
		"the kubelet restarts":            {http.StatusInternalServerError, 0, runner.ErrInputCut, "a\n", true},
		"a proxy restarts":                {http.StatusOK, time.Hour, runner.ErrInputCut, "a\n", true},
		"nothing more is written":         {http.StatusOK, time.Hour, runner.ErrInputCut, "", false},
		"the program leaves input unread": {http.StatusOK, 0, runner.ErrNotRunning, "a\n", false},
	} {
		broke, began := newEvent(), time.Now()
		rs := startRecorders(t, kubetest.NewClient(t, func(w http.ResponseWriter, r *http.Request) {
			if path.Base(r.URL.Path) == "log" {
				if !broke.fired() {
					w.WriteHeader(c.logStatus)
				}
				broke.fire()
				fmt.Fprint(w, wrapper.LineAttached+"\n"+wrapper.LineStarting+"\n"+c.rest)
				return
			}
			streams, end := acceptStreams(w, r)
			defer end()
			for stdin := bufio.NewScanner(streams["stdin"]); stdin.Scan() && stdin.Text() == ""; {
				fmt.Fprintln(streams["stderr"], wrapper.LineAttached)
			}
			fmt.Fprintln(streams["stderr"], wrapper.LineStarting)
		}))
		pod := func() kubetest.PodBuilder {
			return kubetest.MakePod("p").Annotation(wrapper.Annotation, "0").With(func(p *corev1.Pod) {
				p.Spec.Containers[0] = corev1.Container{Name: podinfo.ContainerName, Stdin: true, StdinOnce: true}
			})
		}
		id := runner.ID{Task: 1, Epoch: 1}
		rs.Observe(id, pod().Pod, false)
		rs.Observe(id, pod().RunningOn("n").Pod, false)
		<-broke.c
		exited := pod().Exited(0).Pod
		exited.Status.ContainerStatuses[0].State.Terminated.FinishedAt.Time = began.Add(c.runsOn)
		rs.Observe(id, exited, false)
		rs.wg.Wait()
		_, err := rs.Input(t.Context(), id)
		unittest.Equal(t, name, err, c.want)
		stdout, _ := readRecording(t.Context(), t, rs, id)
		unittest.Equal(t, name+": output", stdout, c.rest)
		unittest.Equal(t, name+": merged", isMerged(t, rs, id), c.isMerged)
	}
}

func TestPodIsEvictedIfAttachIsForbidden(t *testing.T) {
	evicted := newEvent()
	rs := startRecorders(t, kubetest.NewClient(t, func(w http.ResponseWriter, r *http.Request) {
		switch path.Base(r.URL.Path) {
		case "attach":
			http.Error(w, `pods "p" is forbidden: no role`, http.StatusForbidden)
		case "eviction":
			evicted.fire()
		}
	}))
	rs.Observe(runner.ID{Task: 1, Epoch: 1}, kubetest.MakePod("p").Annotation(wrapper.Annotation, "0").RunningOn("n").Pod, false)
	<-evicted.c
	unittest.Equal(t, "the next pod is wrapped", rs.Wraps(""), false)
	unittest.Contains(t, "output", readLog(t, rs, "", runner.LogOptions{}), "cannot attach to pod p")
}

func TestSignalRunsKill(t *testing.T) {
	api := kubetest.NewClient(t, func(w http.ResponseWriter, r *http.Request) {
		if streams, end := acceptStreams(w, r); streams != nil {
			defer end()
			fmt.Fprint(streams["stderr"], r.URL.Query()["command"])
			fmt.Fprint(streams["error"], `{"status": "Failure", "reason": "NonZeroExitCode", "details": {"causes": [{"reason": "ExitCode", "message": "2"}]}}`)
		}
	})
	for annotation, command := range map[string]string{
		"none":                       "kill -s USR1 1",
		wrapper.Annotation:           `/bin/sh -c kill -s "$0" -1 USR1`,
		podinfo.AnnotationSharedHome: `sh -c kill -s "$0" "$(cat /tmp/pid)" USR1`,
	} {
		err := Signal(t.Context(), api, kubetest.MakePod("p").Annotation(annotation, "0").Pod, "SIGUSR1")
		unittest.Contains(t, annotation, err, "code 2: ["+command+"]")
	}
}
