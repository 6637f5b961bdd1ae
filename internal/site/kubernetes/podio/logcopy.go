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

// The server records a pod's output from an attach stream. If that stream is lost, as at a server restart, the
// recording continues from the kubelet's log. The log has no offsets, and only its current file can be read, so the
// resume position is found by comparing its lines with the recorded ones.

// Notes for the user about output that the kubelet's log cannot restore.
const (
	interrupted  = "the connection to the pod was interrupted"
	noteDegraded = interrupted + ". From here on, output comes in whole lines, with stderr on stdout and CRLF as LF, and input is closed"
	noteGap      = interrupted + " and its log was rotated: output may be missing or repeated here"
	noteNoLog    = interrupted + " and its log cannot be read: the rest of the output may be missing"
)

// logRetries bounds the attempts to read the log of a pod that has ended.
const logRetries = 5

// lineHashes describes output by the hashes of its finished lines. CRs and gpupool's own lines are left out,
// since the log and the recording differ in them.
type lineHashes struct {
	hashes     []uint64
	unfinished [2][]byte // the partial last lines of stdout and stderr; the kubelet's log uses only index 0
	fromStart  bool      // no lines are missing at the beginning
}

// maxUnfinished bounds the memory for one line. Longer ones are compared by their beginning.
const maxUnfinished = 1 << 20

// add appends output to one of the two streams, and hashes each line that it completes.
func (l *lineHashes) add(b []byte, stderr bool) {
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

// isHandshake reports whether a line was written by the pod's startup script (package wrapper).
func isHandshake(line []byte) bool {
	line = bytes.TrimSpace(line)
	return string(line) == wrapper.LineAttached || string(line) == wrapper.LineStarting
}

// Write implements io.Writer, for a log.
func (l *lineHashes) Write(b []byte) (int, error) {
	l.add(b, false /* stderr */)
	return len(b), nil
}

// recentLines is how many of the last recorded lines are looked for in a rotated log.
const recentLines = 1000

// resumePosition returns how many lines of the log are recorded already, and whether that is certain.
//
// l is the recording. If neither side lacks its beginning, counting lines is enough. Otherwise the two are aligned at
// the latest recorded line that occurs exactly once in each. For example, if the recording is A B C D and the rotated
// log is C D E F, they are aligned at D, and 2 lines are skipped.
func (l *lineHashes) resumePosition(log *lineHashes) (skip int, certain bool) {
	if l.fromStart && log.fromStart {
		return len(l.hashes), true
	}
	recent := l.hashes[max(0, len(l.hashes)-recentLines):]
	inLog, inRecording := occurrences(recent, log.hashes), occurrences(recent, l.hashes)
	for i, hash := range slices.Backward(recent) {
		if inLog[hash] == 1 && inRecording[hash] == 1 {
			// Skip what precedes this line in the log, the line itself, and the lines that were recorded after it.
			return slices.Index(log.hashes, hash) + len(recent) - i, true
		}
	}
	return 0, false
}

// occurrences counts how often each of targets occurs in hashes.
func occurrences(targets, hashes []uint64) map[uint64]int {
	counts := map[uint64]int{}
	for _, hash := range targets {
		counts[hash] = 0
	}
	for _, hash := range hashes {
		if n, wanted := counts[hash]; wanted {
			counts[hash] = n + 1
		}
	}
	return counts
}

// coversEndOf reports whether the recording contains the last line of an ended container's log. The container runtime
// may have added a newline to the unfinished last line of each stream.
func (l *lineHashes) coversEndOf(log *lineHashes) bool {
	partialLines := 0
	for _, line := range l.unfinished {
		partialLines += min(len(line), 1) // Count the line if it is not empty.
	}
	if l.fromStart && log.fromStart {
		return len(log.hashes) <= len(l.hashes)+partialLines
	}
	recent := l.hashes[max(0, len(l.hashes)-recentLines):]
	// The line counts are not comparable, so look for one of the log's last lines among the recently recorded ones.
	return len(log.hashes) <= partialLines ||
		slices.ContainsFunc(log.hashes[len(log.hashes)-1-partialLines:], func(hash uint64) bool { return slices.Contains(recent, hash) })
}

// recordedLines reads the recording back, as far as a kubelet's log could reach.
func (r *recorder) recordedLines(ctx context.Context) (*lineHashes, error) {
	in, err := r.parent.archive.Logs(ctx, r.id, runner.LogOptions{TailBytes: 64 << 20})
	if err != nil {
		return nil, err
	}
	defer in.Close()
	l, buf := &lineHashes{fromStart: true}, make([]byte, 64<<10)
	for next := int64(0); ; {
		n, err := in.Read(buf)
		if errors.Is(err, io.EOF) {
			// Remember whether stderr ends in the middle of a line, which matters when a note is added to it.
			r.midLine.Store(len(l.unfinished[1]) > 0)
			return l, nil
		}
		if err != nil {
			return nil, err
		}
		at, stderr := in.LastReadPosition()
		l.fromStart = l.fromStart && at == next // A jump in the offsets means that output is missing.
		next = at + int64(n)
		l.add(buf[:n], stderr)
	}
}

// loggedLines reads the kubelet's current log file.
func (r *recorder) loggedLines(ctx context.Context) (*lineHashes, error) {
	ctx, cancel := r.cancelWhenDrained(ctx)
	defer cancel()
	in, err := openLog(ctx, r.parent.api, r.pod.Load(), &corev1.PodLogOptions{})
	if err != nil {
		return nil, err
	}
	defer in.Close()
	text := bufio.NewReader(in)
	first, _ := text.Peek(len(wrapper.LineAttached)) // io.Copy below reports read errors.
	l := &lineHashes{fromStart: isHandshake(first)}  // A log that starts with the handshake was not rotated.
	_, err = io.Copy(l, text)
	return l, err
}

// copyLog records from the kubelet's log until the pod has ended. endedCleanly is true if the attach stream seemed to
// end with the container. The log is then only checked for missing output.
func (r *recorder) copyLog(ctx context.Context, endedCleanly bool) {
	c := &logCopy{
		recorder:      r,
		endedCleanly:  endedCleanly,
		streamEndedAt: time.Now(),
		// Only a recording that began on an attach stream loses quality by switching to the log.
		needsDegradedNote: wrapper.IsWrapped(r.pod.Load()) && (r.resumedAfterRestart || r.beganBeforeContainer),
	}
	for failures := 0; ; {
		ended := r.containerEnded.fired()
		err := c.copyOnce(ctx, !ended /* follow */)
		r.caughtUp.fire()
		if ended && err != nil {
			failures++
		}
		gone := kubeapi.HasStatus(err, http.StatusNotFound, http.StatusBadRequest)
		switch {
		case ctx.Err() != nil || ended && err == nil:
			return
		case ended && (c.endedCleanly || !r.hasRun()): // The log is unreadable, but no output seems to be missing.
			return
		case ended && (gone || failures >= logRetries):
			r.note(noteNoLog)
			r.out.MarkGap()
			return
		case ended: // Pause, and read the log again.
			r.recordingDone.await(ctx, retryPause)
		default: // The stream has ended before the pod. The report of the container's exit may only be late.
			r.containerEnded.await(ctx, exitReportWait)
			c.endedCleanly = c.endedCleanly && (r.containerEnded.fired() || time.Since(c.streamEndedAt) < maxExitReportWait)
		}
	}
}

// hasRun reports whether the pod's container may have written something.
func (r *recorder) hasRun() bool {
	return r.out.Offset() > 0 ||
		slices.ContainsFunc(r.pod.Load().Status.ContainerStatuses, func(s corev1.ContainerStatus) bool { return s.ContainerID != "" })
}

// logCopy is the state of copyLog.
type logCopy struct {
	*recorder
	endedCleanly      bool      // the last stream seemed to end with the container
	streamEndedAt     time.Time // of the last attach or log stream
	needsDegradedNote bool      // the user has not been told yet that the output comes from the log
}

// copyOnce finds where the recording ends in the log, and copies from there. It reads the log twice: first to compare
// its lines with the recording, and then to copy the new ones.
func (c *logCopy) copyOnce(ctx context.Context, follow bool) error {
	log, err := c.loggedLines(ctx)
	if err != nil {
		return err
	}
	recording, err := c.recordedLines(ctx)
	if err != nil {
		return err
	}
	if c.endedCleanly && recording.coversEndOf(log) { // No output is missing.
		return nil
	}

	c.endedCleanly = false
	empty := c.out.Offset() == 0
	// A pod without the startup script logs no handshake, so whether its log was rotated must be guessed.
	if empty && !wrapper.IsWrapped(c.pod.Load()) {
		// The kubelet rotates at 10 MiB, so assume that a short log is complete.
		log.fromStart = c.beganBeforeContainer || len(log.hashes) < recentLines
	}

	skip, certain := recording.resumePosition(log)
	if empty && !certain && !c.resumedAfterRestart {
		// After a failover, a client may resume at an offset into another server replica's recording. Start beyond any
		// such offset, so that the client skips nothing.
		// The offset grows by 4 KiB per millisecond, so that a later failover starts higher still.
		c.out.StartAt(runner.UnknownOffset + time.Now().UnixMilli()<<12)
	}
	if !certain {
		c.note(noteGap)
		// Mark no gap in a new, empty recording of a command that this recorder did not start. In that case, only a
		// client that has read another replica's recording lacks output.
		if !empty || c.resumedAfterRestart || c.sentStartToWrapper {
			c.out.MarkGap()
		}
		recording.unfinished = [2][]byte{}
	}

	ctx, cancel := c.cancelWhenDrained(ctx)
	defer cancel()
	in, err := openLog(ctx, c.parent.api, c.pod.Load(), &corev1.PodLogOptions{Follow: follow})
	if err != nil {
		return err
	}
	defer in.Close()
	err = c.copyLines(bufio.NewReaderSize(in, maxUnfinished), log, skip, recording.unfinished[0])
	c.endedCleanly, c.streamEndedAt = err == nil, time.Now()
	return err
}

var errRotated = errors.New("the log was rotated while it was compared")

// copyLines records what follows the first skip lines of a log. recordedPrefix is the part of the next stdout line that
// is already recorded.
// expected holds the lines of the first read. If the log now differs from them, it returns errRotated.
func (c *logCopy) copyLines(in *bufio.Reader, expected *lineHashes, skip int, recordedPrefix []byte) error {
	var seen lineHashes // It hashes one line at a time, and is emptied after each.
	out := c.stream(false /* stderr */)
	for count := 0; ; { // count is the number of complete lines of the task's output that have been read.
		if count >= len(expected.hashes) {
			c.caughtUp.fire()
		}
		line, err := in.ReadSlice('\n')
		last := errors.Is(err, io.EOF)
		if err != nil && !last && !errors.Is(err, bufio.ErrBufferFull) {
			return err // The next copyOnce reads the unfinished line again.
		}
		recorded := count < skip
		seen.add(line, false /* stderr */)
		if len(seen.hashes) > 0 { // A line of the task's output is complete.
			if count < len(expected.hashes) && seen.hashes[0] != expected.hashes[count] {
				return errRotated
			}
			count++
			seen.hashes = seen.hashes[:0]
		}
		if !recorded && !isHandshake(line) {
			if rest, found := cutRecorded(line, recordedPrefix); found {
				line, recordedPrefix = rest, nil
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
	if !c.copiedFromLog {
		c.copiedFromLog = true
		c.markIfMerged()
	}
	if c.needsDegradedNote {
		c.needsDegradedNote = false
		c.note(noteDegraded)
	}
	_, _ = out.Write(line) // a recording never fails
}

// cutRecorded returns what follows prefix in line, ignoring carriage returns.
func cutRecorded(line, prefix []byte) (rest []byte, found bool) {
	for _, b := range prefix {
		line = bytes.TrimLeft(line, "\r")
		if len(line) == 0 || line[0] != b {
			return nil, false
		}
		line = line[1:]
	}
	return line, true
}
