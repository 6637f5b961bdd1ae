package podio

import (
	"bufio"
	"bytes"
	"context"
	"errors"
	"hash/fnv"
	"io"
	"net/http"
	"slices"
	"time"

	"github.com/gpupool/gpupool/internal/site/kubernetes/wrapper"

	"github.com/gpupool/gpupool/internal/site/kubernetes/kubeapi"
	"github.com/gpupool/gpupool/internal/site/runner"
	corev1 "k8s.io/api/core/v1"
)

// When the attach stream is lost, as at a restart of the server, the recording goes on from the kubelet's
// log. That has no offsets, and only its current file can be read. So the place to go on from is found
// by comparing its lines with the recorded ones.

// Notes for the user about output that the kubelet's log cannot restore.
const (
	interrupted  = "the connection to the pod was interrupted"
	noteDegraded = interrupted + ". Nothing is lost, but from here on output comes in whole lines, with stderr on stdout and CRLF as LF, and input is closed"
	noteGap      = interrupted + " and its log was rotated: output may be missing or repeated here"
	noteNoLog    = interrupted + " and its log cannot be read: the rest of the output may be missing"
)

// logRetries bounds the attempts to read the log of a pod that has ended.
const logRetries = 5

// lines describes output by the hashes of its finished lines. CRs and gpupool's own lines are left out,
// since the log and the recording differ in them.
type lines struct {
	hashes     []uint64
	unfinished [2][]byte // of standard output and standard error; the log has only the first
	whole      bool      // it begins with the program's first line
}

// maxUnfinished bounds the memory for one line. Longer ones are compared by their beginning.
const maxUnfinished = 1 << 20

func (l *lines) add(b []byte, stderr bool) {
	line := &l.unfinished[0]
	if stderr {
		line = &l.unfinished[1]
	}
	for piece := range bytes.Lines(b) {
		text := bytes.ReplaceAll(piece, []byte("\r"), nil)
		*line = append(*line, text[:min(len(text), maxUnfinished-len(*line))]...)
		if piece[len(piece)-1] != '\n' {
			return
		}
		if !isHandshake(*line) && !bytes.Contains(*line, []byte(wrapper.NotePrefix+interrupted)) {
			hash := fnv.New64a()
			hash.Write(*line)
			l.hashes = append(l.hashes, hash.Sum64())
		}
		*line = (*line)[:0]
	}
}

func isHandshake(line []byte) bool {
	line = bytes.TrimSpace(line)
	return string(line) == wrapper.LineAttached || string(line) == wrapper.LineStarting
}

// Write implements io.Writer, for a log.
func (l *lines) Write(b []byte) (int, error) {
	l.add(b, false)
	return len(b), nil
}

// recentLines is how many of the last recorded lines are looked for in a rotated log.
const recentLines = 1000

// resumeIn returns how many lines of the log are recorded already, and whether that is certain.
func (l *lines) resumeIn(log *lines) (skip int, certain bool) {
	if l.whole && log.whole {
		return len(l.hashes), true
	}
	recent := l.hashes[max(0, len(l.hashes)-recentLines):]
	inLog, inRecording := occurrences(recent, log.hashes), occurrences(recent, l.hashes)
	for i, hash := range slices.Backward(recent) {
		if inLog[hash] == 1 && inRecording[hash] == 1 {
			return slices.Index(log.hashes, hash) + len(recent) - i, true
		}
	}
	return 0, false
}

func occurrences(of, in []uint64) map[uint64]int {
	counts := map[uint64]int{}
	for _, hash := range of {
		counts[hash] = 0
	}
	for _, hash := range in {
		if n, wanted := counts[hash]; wanted {
			counts[hash] = n + 1
		}
	}
	return counts
}

// endsLike reports whether a recording has the last line of the log of an ended container. Runtimes
// may finish the last line of each stream.
func (l *lines) endsLike(log *lines) bool {
	finished := 0
	for _, line := range l.unfinished {
		finished += min(len(line), 1)
	}
	if l.whole && log.whole {
		return len(log.hashes) <= len(l.hashes)+finished
	}
	recent := l.hashes[max(0, len(l.hashes)-recentLines):]
	return len(log.hashes) <= finished ||
		slices.ContainsFunc(log.hashes[len(log.hashes)-1-finished:], func(hash uint64) bool { return slices.Contains(recent, hash) })
}

// recordedLines reads the recording back.
func (r *recorder) recordedLines(ctx context.Context) (*lines, error) {
	in, err := r.all.archive.Logs(ctx, r.id, runner.LogOptions{})
	if err != nil {
		return nil, err
	}
	defer in.Close()
	l, buf := &lines{whole: true}, make([]byte, 64<<10)
	for next := int64(0); ; {
		n, err := in.Read(buf)
		if errors.Is(err, io.EOF) {
			r.midLine.Store(len(l.unfinished[1]) > 0)
			return l, nil
		}
		if err != nil {
			return nil, err
		}
		at, stderr := in.Last()
		l.whole, next = l.whole && at == next, at+int64(n)
		l.add(buf[:n], stderr)
	}
}

// loggedLines reads the kubelet's current log file.
func (r *recorder) loggedLines(ctx context.Context) (*lines, error) {
	ctx, cancel := r.untilSilent(ctx)
	defer cancel()
	in, err := openLog(ctx, r.all.api, r.pod.Load(), &corev1.PodLogOptions{})
	if err != nil {
		return nil, err
	}
	defer in.Close()
	text := bufio.NewReader(in)
	first, _ := text.Peek(len(wrapper.LineAttached)) // an error comes again
	l := &lines{whole: isHandshake(first)}           // the wrapper's first answer shows that it was not rotated
	_, err = io.Copy(l, text)
	return l, err
}

// copyLog records from the kubelet's log until the pod has ended. clean says that the attach stream
// seemed to end with the container, so that the log is only checked.
func (r *recorder) copyLog(ctx context.Context, clean bool) {
	c := &logCopy{recorder: r, clean: clean, lastStream: time.Now(), exact: wrapper.IsWrapped(r.pod.Load()) && (r.resumed || r.fresh)}
	for failures := 0; ; {
		ended := r.ended.fired()
		err := c.pass(ctx, !ended)
		r.caughtUp.fire()
		if ended && err != nil {
			failures++
		}
		gone := kubeapi.HasStatus(err, http.StatusNotFound, http.StatusBadRequest)
		switch {
		case ctx.Err() != nil || ended && err == nil:
			return
		case ended && (c.clean || !r.hasRun()):
			return
		case ended && (gone || failures >= logRetries):
			r.note(noteNoLog)
			r.out.MarkGap()
			return
		case ended:
			r.done.await(ctx, retryPause)
		default:
			r.ended.await(ctx, exitPatience)
			c.clean = c.clean && (r.ended.fired() || time.Since(c.lastStream) < slowExit)
		}
	}
}

// hasRun reports whether the pod's container may have written something.
func (r *recorder) hasRun() bool {
	return r.out.Offset() > 0 || slices.ContainsFunc(r.pod.Load().Status.ContainerStatuses, func(s corev1.ContainerStatus) bool { return s.ContainerID != "" })
}

// logCopy is the state of copyLog.
type logCopy struct {
	*recorder
	clean      bool      // the last stream seemed to end with the container
	lastStream time.Time // when it ended
	exact      bool      // the user has not been told yet that the output comes from the log
}

// pass finds where the recording ends in the log, and copies from there.
func (c *logCopy) pass(ctx context.Context, follow bool) error {
	log, err := c.loggedLines(ctx)
	if err != nil {
		return err
	}
	have, err := c.recordedLines(ctx)
	if err != nil || c.clean && have.endsLike(log) {
		return err
	}
	c.clean = false
	empty := c.out.Offset() == 0
	if empty && !wrapper.IsWrapped(c.pod.Load()) {
		log.whole = c.fresh || len(log.hashes) < recentLines // a file is rotated at 10 MiB
	}
	skip, certain := have.resumeIn(log)
	if empty && !certain && !c.resumed {
		// A client may come back with an offset into another replica's recording, and must not skip anything of this one.
		c.out.StartAt(runner.UnknownOffset + time.Now().UnixMilli()<<12)
	}
	if !certain {
		c.note(noteGap)
		if !empty || c.resumed || c.greeted { // Otherwise only a client that has read another replica's recording lacks output.
			c.out.MarkGap()
		}
		have.unfinished = [2][]byte{}
	}
	ctx, cancel := c.untilSilent(ctx)
	defer cancel()
	in, err := openLog(ctx, c.all.api, c.pod.Load(), &corev1.PodLogOptions{Follow: follow})
	if err != nil {
		return err
	}
	defer in.Close()
	err = c.copyLines(bufio.NewReaderSize(in, maxUnfinished), log, skip, have.unfinished[0])
	c.clean, c.lastStream = err == nil, time.Now()
	return err
}

var errRotated = errors.New("the log was rotated while it was compared")

// copyLines records what follows the first skip lines of a log. begun is the recorded beginning of
// the next line of standard output.
func (c *logCopy) copyLines(in *bufio.Reader, expected *lines, skip int, begun []byte) error {
	var seen lines
	out := c.stream(false)
	for count := 0; ; {
		if count >= len(expected.hashes) {
			c.caughtUp.fire()
		}
		line, err := in.ReadSlice('\n')
		last := errors.Is(err, io.EOF)
		if err != nil && !last && !errors.Is(err, bufio.ErrBufferFull) {
			return err // an unfinished line comes again in the next pass
		}
		recorded := count < skip
		seen.add(line, false)
		if len(seen.hashes) > 0 {
			if count < len(expected.hashes) && seen.hashes[0] != expected.hashes[count] {
				return errRotated
			}
			count, seen.hashes = count+1, seen.hashes[:0]
		}
		if !recorded && !isHandshake(line) {
			if rest, found := cutRecorded(line, begun); found {
				line, begun = rest, nil
			}
			c.write(out, line)
		}
		if last {
			return nil
		}
	}
}

func (c *logCopy) write(out io.Writer, line []byte) {
	if len(line) == 0 {
		return
	}
	if c.exact {
		c.exact = false
		c.note(noteDegraded)
	}
	_, _ = out.Write(line) // a recording never fails
}

// cutRecorded returns what follows begun in line. CRs do not count.
func cutRecorded(line, begun []byte) (rest []byte, found bool) {
	for _, b := range begun {
		line = bytes.TrimLeft(line, "\r")
		if len(line) == 0 || line[0] != b {
			return nil, false
		}
		line = line[1:]
	}
	return line, true
}
