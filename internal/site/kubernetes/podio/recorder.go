package podio

import (
	"context"
	"errors"
	"fmt"
	"io"
	"net/http"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	corev1 "k8s.io/api/core/v1"
	"k8s.io/client-go/tools/remotecommand"

	"github.com/gpupool/gpupool/internal/site/kubernetes/podinfo"
	"github.com/gpupool/gpupool/internal/site/kubernetes/wrapper"
	"github.com/gpupool/gpupool/internal/site/program"
	"github.com/gpupool/gpupool/internal/site/runner"
	"github.com/gpupool/gpupool/internal/site/tasklog"
)

const (
	retryPause = time.Second
	// attachTimeout is how long the server tries to attach to a pod. The pod is then evicted, and its task runs again
	// without the wrapper: the startup script that delays the command until the server has attached.
	attachTimeout = 5 * time.Minute
	// exitReportWait is how long to wait, after a stream has ended, for the API server to report the container's exit.
	// If the recording already has the whole log, the report may take up to maxExitReportWait before the stream counts
	// as interrupted.
	exitReportWait    = 5 * time.Second
	maxExitReportWait = time.Minute
	// logSyncTimeout is how long a stream may stay open and silent after its container has ended. It also bounds a
	// reader's wait for the recording to catch up.
	logSyncTimeout = 10 * time.Second
)

// recorder copies the output of one pod into the archive: from an attach stream that was opened
// before the command started, or else from the kubelet's log (logcopy.go).
type recorder struct {
	parent               *Recorders
	id                   runner.ID
	out                  *tasklog.Recording
	beganBeforeContainer bool // the container had not started when this recorder did
	resumedAfterRestart  bool // an earlier run of the server began this recording
	sentStartToWrapper   bool
	copiedFromLog        bool // this recorder has taken output from the kubelet's log

	pod              atomic.Pointer[corev1.Pod]
	containerStarted event
	containerEnded   event
	commandStarted   event // the handshake is over, so stdin goes to the task's command
	caughtUp         event // the output from before this recorder started has been recorded
	recordingDone    event
	input            *input
	inputBrokeAt     atomic.Pointer[time.Time]
	lastOutput       atomic.Int64 // Unix nanoseconds
	midLine          atomic.Bool  // standard error does not end with a newline
}

// event is a channel that is closed at most once.
type event struct {
	c    chan struct{}
	fire func()
}

func newEvent() event {
	c := make(chan struct{})
	return event{c, sync.OnceFunc(func() { close(c) })}
}

func (e event) fired() bool {
	select {
	case <-e.c:
		return true
	default:
		return false
	}
}

// await waits until the event fires or limit passes. It returns true in both cases, and false only if ctx has ended.
// Use fired to tell the event from a timeout.
func (e event) await(ctx context.Context, limit time.Duration) bool {
	select {
	case <-e.c:
	case <-time.After(limit):
	case <-ctx.Done():
	}
	return ctx.Err() == nil
}

func newRecorder(parent *Recorders, id runner.ID, p *corev1.Pod, out *tasklog.Recording, resumed bool) *recorder {
	r := &recorder{
		parent:               parent,
		id:                   id,
		out:                  out,
		beganBeforeContainer: p.Status.Phase == corev1.PodPending && out.Offset() == 0,
		resumedAfterRestart:  resumed,
		containerStarted:     newEvent(),
		containerEnded:       newEvent(),
		commandStarted:       newEvent(),
		caughtUp:             newEvent(),
		recordingDone:        newEvent(),
		input:                newInput(),
	}
	if r.beganBeforeContainer {
		r.caughtUp.fire()
	}
	r.update(p, hasEnded(p))
	return r
}

func (r *recorder) update(p *corev1.Pod, ended bool) {
	r.pod.Store(p)
	if ended {
		r.containerEnded.fire()
	}
	// containerd reports an exit only once the output has been read, so a stalled reader would keep a stopped pod's
	// GPUs allocated. After an exit, only the sockets' buffers are left to record.
	if ended || p.DeletionTimestamp != nil {
		r.out.SetBackpressure(false)
	}
	if ended || p.Status.Phase == corev1.PodRunning {
		r.containerStarted.fire()
	}
}

// upToDate returns a channel that is closed once the recording has all output so far.
func (r *recorder) upToDate() <-chan struct{} {
	if r.containerEnded.fired() {
		return r.recordingDone.c
	}
	return r.caughtUp.c
}

// stream returns a writer into the recording.
func (r *recorder) stream(stderr bool) io.Writer {
	return &recordingWriter{r, r.out.Stream(stderr), stderr}
}

type recordingWriter struct {
	r      *recorder
	to     io.Writer
	stderr bool
}

// Write implements io.Writer.
func (w *recordingWriter) Write(b []byte) (int, error) {
	w.r.lastOutput.Store(time.Now().UnixNano())
	if w.stderr && len(b) > 0 {
		w.r.midLine.Store(b[len(b)-1] != '\n')
	}
	return w.to.Write(b)
}

// note adds a message from gpupool to the recorded stderr. It overwrites an unfinished line, such as a progress bar,
// because ending that line would add a line that the kubelet's log does not have.
func (r *recorder) note(text string) {
	text = wrapper.NotePrefix + strings.ReplaceAll(text, "\n", " ")
	if r.midLine.Load() {
		text = "\r" + text
	}
	if podinfo.TaskContainer(r.pod.Load()).TTY {
		text += "\r"
	}
	fmt.Fprintln(r.stream(true /* stderr */), text)
}

// run records until the pod has ended or the server stops.
//
// It first waits for the container. If the wrapper has not started the command yet, startAndRecordCommand attaches and
// normally records all of the output. What is left comes from new attach streams for a terminal, and otherwise from the
// kubelet's log.
func (r *recorder) run(ctx context.Context) {
	defer r.recordingDone.fire()
	defer r.caughtUp.fire()
	defer r.input.broken.fire()
	select {
	case <-r.containerStarted.c:
	case <-ctx.Done():
		return
	}
	pod := r.pod.Load()
	endedCleanly := false
	attached := wrapper.IsWrapped(pod) && r.wrapperIsWaiting(ctx)
	if attached {
		endedCleanly = r.startAndRecordCommand(ctx)
	}
	r.commandStarted.fire()

	container := podinfo.TaskContainer(pod)
	switch {
	case ctx.Err() != nil || r.explainFailedStart(): // There is nothing more to record.
	// A terminal that has ended with nothing recorded is read from the log instead.
	case container.TTY && (!r.containerEnded.fired() || r.out.Offset() > 0):
		r.followTerminal(ctx, attached, endedCleanly)
	default:
		// The runtime closes stdin when the first attach stream ends, and drops what is still in transit.
		switch {
		case !container.StdinOnce || endedCleanly:
		case attached:
			r.noteBrokenInput(ctx)
		case !r.beganBeforeContainer: // That stream was an earlier server's.
			r.out.MarkInputCut()
		}
		if container.Stdin && (!wrapper.IsWrapped(pod) || !container.StdinOnce) {
			attachCtx, detach := context.WithCancel(ctx)
			defer detach()
			go r.attachInput(attachCtx, container.StdinOnce)
		} else {
			r.input.broken.fire()
		}
		r.copyLog(ctx, endedCleanly)
		if r.outlivedItsInput() {
			r.out.MarkInputCut()
			r.markIfMerged()
		}
	}
	r.explainFailedStart()
}

// explainFailedStart reports whether the container failed to start, and records the reason if there is no other output.
func (r *recorder) explainFailedStart() bool {
	pod := r.pod.Load()
	reason := wrapper.StartFailure(pod)
	switch {
	case reason == "" || !r.containerEnded.fired():
		return false
	case r.out.Offset() > 0: // There is other output, so add no note.
	case wrapper.LacksShell(pod):
		r.note("the image has no " + wrapper.Shell + ", so the task is restarted without it: its output comes in whole lines, on one stream")
	default:
		r.note("the container could not be started: " + reason)
	}
	return true
}

// wrapperIsWaiting reports whether the wrapper has not started the command yet.
func (r *recorder) wrapperIsWaiting(ctx context.Context) bool {
	if r.beganBeforeContainer {
		return true
	}
	if r.out.Offset() > 0 { // The command has already written output.
		return false
	}
	// Ask the kubelet's log. While the wrapper waits, it prints nothing but wrapper.LineAttached.
	for !r.containerEnded.fired() {
		in, err := openLog(ctx, r.parent.api, r.pod.Load(), &corev1.PodLogOptions{LimitBytes: new(int64(64 << 10))})
		if err == nil {
			var text []byte
			text, err = io.ReadAll(in)
			in.Close()
			if err == nil {
				return strings.TrimSpace(strings.ReplaceAll(string(text), wrapper.LineAttached, "")) == ""
			}
		}
		if !r.containerEnded.await(ctx, retryPause) {
			break
		}
	}
	return false
}

// startAndRecordCommand attaches, lets the wrapper start the command, and records until the stream ends. It reports
// whether the stream ended without an error, as it does when the container exits.
func (r *recorder) startAndRecordCommand(ctx context.Context) (endedCleanly bool) {
	r.caughtUp.fire()
	// The command needs the IP addresses of its gang's pods, so wait until they are known.
	size := wrapper.PeersNeeded(r.pod.Load())
	peers, known := r.parent.peers(r.id, size)
	for ; !known; peers, known = r.parent.peers(r.id, size) {
		if !r.containerEnded.await(ctx, retryPause/10) || r.containerEnded.fired() {
			return true
		}
	}

	for since := time.Now(); !r.containerEnded.fired(); {
		sent, err := r.attach(ctx, wrapper.StartCommands(peers))
		r.sentStartToWrapper = r.sentStartToWrapper || sent
		if sent && (r.commandStarted.fired() || !r.recheckWrapperIsWaiting(ctx)) {
			// The command has started, and its stream has ended. Give the API server time to report the exit.
			return err == nil && r.containerEnded.await(ctx, exitReportWait)
		}
		if pod := r.pod.Load(); err != nil && (forbidden(err) || time.Since(since) > attachTimeout) {
			// Give up attaching, and evict the pod so that its task runs again without the wrapper.
			r.parent.stopWrapping(podinfo.TaskContainer(pod).Image)
			if r.out.Offset() == 0 {
				r.note(fmt.Sprintf("cannot attach to pod %s, so the task is restarted and its log is read instead: %s", pod.Name, err))
			}
			_ = r.parent.api.PodRequest(http.MethodPost, pod, "eviction").
				SetHeader("Content-Type", "application/json").
				Body(fmt.Appendf(nil, `{"apiVersion":"policy/v1","kind":"Eviction","metadata":{"name":%q}}`, pod.Name)).
				Do(ctx).Error() // If this fails, the next iteration tries again.
		}
		if !r.containerEnded.await(ctx, retryPause) {
			return false
		}
	}
	return true
}

// recheckWrapperIsWaiting checks whether the wrapper is still waiting, after a stream broke during the handshake.
func (r *recorder) recheckWrapperIsWaiting(ctx context.Context) bool {
	r.beganBeforeContainer = false // The command may have started, so wrapperIsWaiting must check.
	return r.wrapperIsWaiting(ctx)
}

// attach records one attach stream. If startLine is not empty, it first performs the handshake with the wrapper. sent
// reports whether startLine may have been delivered.
func (r *recorder) attach(ctx context.Context, startLine string) (sent bool, err error) {
	pod := r.pod.Load()
	tty := podinfo.TaskContainer(pod).TTY
	e, err := newExecutor(r.parent.api, pod, "attach", &corev1.PodAttachOptions{
		Container: podinfo.ContainerName,
		Stdin:     true,
		Stdout:    true,
		Stderr:    !tty,
		TTY:       tty,
	})
	if err != nil {
		return false, err
	}
	ctx, cancel := r.cancelWhenDrained(ctx)
	defer cancel()

	// The wrapper's replies arrive on standard error or, with a terminal, on its only output stream.
	stdin, toStdin := io.Pipe()
	o := remotecommand.StreamOptions{Stdin: stdin, Stdout: r.stream(false /* stderr */), Tty: tty}
	handshakeStream := &o.Stdout
	if tty {
		o.TerminalSizeQueue = sizeQueue{r.input.sizes, ctx.Done()}
	} else {
		o.Stderr = r.stream(true /* stderr */)
		handshakeStream = &o.Stderr
	}
	var h *handshake
	if startLine != "" {
		h = newHandshake(*handshakeStream)
		*handshakeStream = h
	}

	// Throttle a foreground task to its reader's speed. This works because the runtime blocks a container's writes
	// while its attach stream is not read.
	r.out.SetBackpressure(r.id.Member == 0 && slices.ContainsFunc(podinfo.TaskContainer(pod).Env, IsForeground))
	defer r.out.SetBackpressure(false)

	var wasSent atomic.Bool
	go func() {
		if h == nil || r.runHandshake(ctx, h, toStdin, startLine, &wasSent) {
			r.input.forward(ctx, toStdin)
		}
	}()
	err = e.StreamWithContext(ctx, o)
	toStdin.Close() //nolint:errcheck // never fails
	if h != nil && h.started.fired() {
		r.commandStarted.fire()
	}
	return wasSent.Load(), err
}

// IsForeground reports whether a variable marks a pod whose submitter reads its output.
func IsForeground(v corev1.EnvVar) bool { return v.Name+"="+v.Value == program.Foreground }

// runHandshake is the server's side of the handshake. It sends newlines until the wrapper replies, then sends
// startLine, and waits for the wrapper to confirm. It reports whether the command has started.
func (r *recorder) runHandshake(ctx context.Context, h *handshake, stdin io.Writer, startLine string, sent *atomic.Bool) bool {
	for !h.attached.fired() {
		if _, err := io.WriteString(stdin, "\n"); err != nil || !h.attached.await(ctx, retryPause) {
			return false
		}
	}
	sent.Store(true)
	if _, err := io.WriteString(stdin, startLine+"\n"); err != nil {
		return false
	}
	select {
	case <-h.started.c:
		r.commandStarted.fire()
		return true
	case <-ctx.Done():
		return false
	}
}

// followTerminal records a terminal until its pod ends. The kubelet's log lacks prompts, so it cannot fill any gaps.
func (r *recorder) followTerminal(ctx context.Context, wasAttached, endedCleanly bool) {
	r.caughtUp.fire()
	if endedCleanly && r.containerEnded.fired() {
		return
	}
	if wasAttached || r.out.Offset() > 0 {
		r.note(interrupted + ", and output may be missing here")
	} else {
		r.note("if you see no prompt, press Enter")
	}
	for !r.containerEnded.fired() && ctx.Err() == nil {
		_, _ = r.attach(ctx, "") // it is tried again
		r.containerEnded.await(ctx, retryPause)
	}
}

// attachInput attaches only to a pod's stdin. It reconnects, unless stdinOnce is set: the runtime then closes stdin
// when the first stream ends.
func (r *recorder) attachInput(ctx context.Context, stdinOnce bool) {
	defer r.input.broken.fire()
	for again := true; again; again = !stdinOnce && r.recordingDone.await(ctx, retryPause) {
		attempt, stop := context.WithCancel(ctx)
		stdin, toStdin := io.Pipe()
		go r.input.forward(attempt, toStdin)
		if e, err := newExecutor(r.parent.api, r.pod.Load(), "attach", &corev1.PodAttachOptions{Container: podinfo.ContainerName, Stdin: true}); err == nil {
			err = e.StreamWithContext(attempt, remotecommand.StreamOptions{Stdin: stdin})
			if stdinOnce && errors.Is(err, errNoExitStatus) {
				r.noteBrokenInput(ctx)
			}
		}
		stop()
		toStdin.Close() //nolint:errcheck // never fails
	}
}

// cancelWhenDrained returns a context that ends when the pod has ended and no output has come for a while.
// The streams of a dead node never end by themselves.
func (r *recorder) cancelWhenDrained(ctx context.Context) (context.Context, context.CancelFunc) {
	ctx, cancel := context.WithCancel(ctx)
	go func() {
		defer cancel()
		select {
		case <-r.containerEnded.c:
		case <-ctx.Done():
		}
		// Wait until one logSyncTimeout passes without output. Starting at -1 forces the first wait.
		for seen := int64(-1); seen != r.lastOutput.Load(); {
			seen = r.lastOutput.Load()
			if !r.recordingDone.await(ctx, logSyncTimeout) {
				return
			}
		}
	}()
	return ctx, cancel
}
