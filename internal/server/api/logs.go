package api

import (
	"context"
	"errors"
	"fmt"
	"io"
	"io/fs"

	"github.com/danielgtaylor/huma/v2"

	"github.com/gpupool/gpupool/client/apitype"
	"github.com/gpupool/gpupool/internal/core/engine"
	"github.com/gpupool/gpupool/internal/core/work"
	"github.com/gpupool/gpupool/internal/server/loop/query"
	"github.com/gpupool/gpupool/internal/server/serving"
	"github.com/gpupool/gpupool/internal/site/runner"
)

// Each attempt of a task has its own log for each gang member. An attempt is identified by its epoch, a number that
// grows whenever the task is allocated GPUs. A client that follows a task which is preempted once gets the log of epoch
// 1 to its end, waits while the task is queued, and then gets the log of epoch 2.
//
// Output may have been dropped. Such a gap shows as a jump in the byte offsets, and is replaced by a notice.

type logQuery struct {
	IDPath
	SearchQuery
	Member int  `query:"member" minimum:"0" doc:"Index of the gang member"`
	Follow bool `query:"follow" doc:"Wait for the task to start, and stream until it ends, across restarts"`
	Tail   int  `query:"tail" minimum:"0" doc:"Only this many of the last lines; 0 = all"`

	LastBytes        int64  `query:"tail_bytes" minimum:"0" doc:"At most this many of the last bytes; 0 = no limit"`
	RequestedAttempt uint32 `query:"attempt" doc:"Attempt number (its epoch), starting at 1; default: the latest"`
}

// logReader reads the log of one gang member across the attempts of its task.
type logReader struct {
	s *server
	logQuery
	lastOpenedAttempt uint32 // 0 before the first
	reportGap         bool   // report a gap at the start of the log

	resumeAt  apitype.Place // the attempt and offset at which to continue; unset if its epoch is 0
	tailBytes int64         // 0 = all

	foreground bool // the task waits for this reader, which gets the output of every attempt
}

func (s *streamAPI) taskLogs(ctx context.Context, in *logQuery) (*huma.StreamResponse, error) {
	lr := &logReader{s: s.server, logQuery: *in, tailBytes: in.LastBytes, reportGap: in.Tail == 0 && in.LastBytes == 0}
	if in.Search != "" {
		if in.Follow {
			return nil, work.Invalidf("expected search or follow, got both: follow the log, and filter it yourself")
		}
		lr.Tail, lr.tailBytes, lr.reportGap = 0, 0, false
	}
	t, err := lr.status(ctx, s.storedTask)
	if err != nil {
		return nil, err
	}
	lr.Follow = in.Follow && in.RequestedAttempt == 0 && !t.Purged // A specific attempt is never followed.

	streamCtx, cancel := context.WithCancel(ctx)
	r, err := lr.open(streamCtx, t)
	switch {
	case err != nil || r != nil: // It failed or found a log. The other cases explain why there is none.
	case in.RequestedAttempt > 0:
		err = work.NotFoundf("attempt %d of task %d has no output; the latest attempt is %d",
			in.RequestedAttempt, in.ID, t.ProcessEpoch)
	case t.State.Terminal() && t.HasRun && t.Spec.AdoptedWorkload != "": // gpupool did not create the task's pod.
		err = work.NotFoundf("the output of task %d was deleted with its pod", in.ID)
	case t.HasEnded() && t.HasRun:
		err = work.NotFoundf("the output of task %d is no longer retained", in.ID)
	case t.State.Terminal():
		err = work.NotFoundf("task %d has no output: it ended before it ran", in.ID)
	case !in.Follow && t.MemberPhases == nil: // It is queued or stopping. A starting task gets an empty log instead.
		err = work.NotFoundf("task %d has not started and has no output yet: follow it to wait", in.ID)
	}
	if err != nil {
		cancel()
		return nil, err
	}

	if r != nil {
		context.AfterFunc(streamCtx, func() { r.Close() }) // The client may disconnect before the stream starts.
	}
	lack := describeGaps(r)
	out := streamTo("text/plain; charset=utf-8", func(w stream) error {
		defer cancel()
		hadGap := false
		if lr.Follow {
			go s.cancelOnRevoke(streamCtx, cancel, callerFrom(ctx))
		}
		err := lr.forEachLog(streamCtx, r, func(l runner.Log) (err error) {
			write := func(w io.Writer) error {
				hadGap, err = copyLog(w, l, lr.reportGap)
				lr.reportGap = true // Tail applies only to the first attempt.
				return err
			}
			if in.Search != "" {
				return searchLog(w, in.Search, in.Tail, write)
			}
			return write(w)
		})
		if err == nil && hadGap && lack == "" && !lr.Follow {
			return errors.New("the log was shortened while it was read") // It is too late for a header.
		}
		if streamCtx.Err() != nil && ctx.Err() == nil {
			err = nil // The caller's token was revoked.
		}
		return err
	})
	return &huma.StreamResponse{Body: func(ctx huma.Context) {
		if lack != "" {
			ctx.SetHeader(apitype.HeaderIncomplete, lack)
		}
		out.Body(ctx)
	}}, nil
}

// taskAttempts lists the attempts that have a log. An epoch in which the task only woke, or never started, has none.
func (s *streamAPI) taskAttempts(ctx context.Context, in *struct {
	IDPath
	Member int `query:"member" minimum:"0" doc:"Index of the gang member"`
}) (*response[apitype.Attempts], error) {
	const maxEpochs = 2000
	lr := &logReader{s: s.server, logQuery: logQuery{IDPath: in.IDPath, Member: in.Member}}
	t, err := lr.status(ctx, s.storedTask)
	if err != nil {
		return nil, err
	}
	out := apitype.Attempts{Items: []uint32{}}
	for epoch := max(t.ProcessEpoch, maxEpochs) - maxEpochs + 1; epoch <= t.ProcessEpoch; epoch++ {
		log, err := s.Logs.Logs(ctx, runner.ID{Task: uint64(in.ID), Epoch: epoch, Member: in.Member}, runner.LogOptions{TailBytes: 1})
		if errors.Is(err, fs.ErrNotExist) {
			continue
		} else if err != nil {
			return nil, err
		}
		log.Close()
		out.Items = append(out.Items, epoch)
	}
	return respond(out, nil)
}

// describeGaps says how much is missing from what a log is about to return, or returns "". The log may be nil.
func describeGaps(l runner.Log) string {
	gaps, ok := l.(runner.GapCounter)
	if !ok {
		return ""
	}
	switch missing := gaps.Missing(); {
	case missing == 0:
		return ""
	case missing < 1<<10: // Its size may be unknown: see tasklog.Recording.MarkGap.
		return "the log has a gap, which is marked in it"
	default:
		return fmt.Sprintf("the log lacks %s, for which the server had no room; the gap is marked in it", work.FormatMiB(missing>>20+1))
	}
}

// status finds the task's status, or returns an error if the requested member cannot have a log.
func (lr *logReader) status(ctx context.Context, find func(context.Context, work.TaskID) (query.TaskStatus, error)) (query.TaskStatus, error) {
	t, err := find(ctx, lr.ID)
	if err != nil {
		return t, err
	}
	if t.Spec.IsExternalLease() {
		return t, work.NotFoundf("task %d is a lease: gpupool does not run its program and has no output for it", lr.ID)
	}
	if t.Spec.Tenant == serving.WorkerTenant && (t.Spec.Labels["worker"] != "" || t.Purged) && !callerFrom(ctx).Role.AtLeast(asOperator) {
		return t, work.Forbiddenf("task %d runs engines, whose output may hold any tenant's prompts: only operators may read it", lr.ID)
	}
	return t, checkMember(lr.ID, lr.Member, t.Spec.Request.MemberCount())
}

func checkMember(task work.TaskID, member, members int) error {
	if member >= members {
		return work.NotFoundf("task %d has no member %d: it has %d, numbered from 0", task, member, members)
	}
	return nil
}

// open opens the newest unread log, or returns nil if there is none yet. The latest attempt may never have
// started, so open falls back to earlier ones, unless it is following an unfinished task.
//
// A client that reconnects first gets the rest of its previous log, and a foreground reader gets every log in order.
func (lr *logReader) open(ctx context.Context, t query.TaskStatus) (runner.Log, error) {
	if at := lr.resumeAt; at.Epoch > 0 && lr.lastOpenedAttempt == 0 { // Finish the log that the client was reading.
		lr.lastOpenedAttempt = at.Epoch
		r, err := lr.s.Logs.Logs(ctx, lr.member(), runner.LogOptions{Follow: lr.Follow, From: at.At, Foreground: lr.foreground})
		if !errors.Is(err, fs.ErrNotExist) {
			return r, err
		}
	}

	for lr.foreground && lr.lastOpenedAttempt+1 < t.ProcessEpoch { // These attempts ended while the reader was behind.
		lr.lastOpenedAttempt++
		if r, err := lr.s.Logs.Logs(ctx, lr.member(), runner.LogOptions{Follow: true, Foreground: true}); !errors.Is(err, fs.ErrNotExist) {
			return r, err
		}
	}

	newest := t.ProcessEpoch // the task's latest attempt
	switch {
	case lr.RequestedAttempt > newest:
		return nil, nil
	case lr.RequestedAttempt > 0:
		newest = lr.RequestedAttempt
		lr.lastOpenedAttempt = max(lr.lastOpenedAttempt, newest-1) // Do not fall back to earlier attempts.
	}

	// Try the attempts from the newest back, down to the first that has not been opened yet.
	for epoch := newest; epoch > lr.lastOpenedAttempt; epoch-- {
		id := runner.ID{Task: uint64(lr.ID), Epoch: epoch, Member: lr.Member}
		r, err := lr.s.Logs.Logs(ctx, id, runner.LogOptions{
			Follow:     lr.Follow,
			Tail:       lr.Tail,
			TailBytes:  lr.tailBytes,
			Foreground: lr.foreground,
		})
		switch {
		case err == nil:
			lr.lastOpenedAttempt = epoch
			lr.Tail = 0
			lr.tailBytes = 0
			return r, nil
		case !errors.Is(err, fs.ErrNotExist):
			return nil, err
		case lr.Follow && !t.State.Terminal(): // The log may still appear.
			return nil, nil
		}
	}
	return nil, nil
}

// member identifies the log that was opened last.
func (lr *logReader) member() runner.ID {
	return runner.ID{Task: uint64(lr.ID), Epoch: lr.lastOpenedAttempt, Member: lr.Member}
}

// forEachLog calls send with the log r, if r is not nil. When following, it then waits for each later attempt and sends
// its log too, until the task ends or the member has exited in the latest attempt.
func (lr *logReader) forEachLog(ctx context.Context, r runner.Log, send func(runner.Log) error) error {
	for {
		if r != nil {
			err := send(r)
			r.Close()
			if err != nil {
				return err
			}
		}
		if !lr.Follow {
			return nil
		}
		r = nil
		err := lr.s.await(ctx, lr.ID, func(t query.TaskStatus) (done bool, err error) {
			if r, err = lr.open(ctx, t); r != nil || err != nil {
				return r != nil, err
			}
			memberExited := lr.Member < len(t.MemberPhases) && t.MemberPhases[lr.Member] == engine.PhaseEnded
			return t.State.Terminal() || memberExited && t.ProcessEpoch == lr.lastOpenedAttempt, nil
		})
		if err != nil || r == nil {
			return err
		}
	}
}

// gapNotice returns the line that reports output dropped between two offsets, or "". A log that begins at an
// unknown offset contains its own notice.
func gapNotice(from, to int64) string {
	beginsAtUnknownOffset := to >= runner.UnknownOffset && from < runner.UnknownOffset
	if to <= from || beginsAtUnknownOffset {
		return ""
	}
	if to == from+1 { // The size is unknown: see tasklog.Recording.MarkGap.
		return "gpupool: the log has a gap here\n"
	}
	return fmt.Sprintf("gpupool: %s of earlier output are not retained\n", work.FormatMiB((to-from)>>20+1))
}

// copyLog copies a log with a notice at each gap. A gap at the start is reported only if reportGap is set.
func copyLog(w io.Writer, l runner.Log, reportGap bool) (hadGap bool, err error) {
	var next int64
	err = eachChunk(l, 32<<10, func(b []byte, at int64, _ bool) error {
		if notice := gapNotice(next, at); reportGap && notice != "" {
			hadGap = true
			fmt.Fprint(w, notice)
		}
		next = at + int64(len(b))
		reportGap = true
		_, err := w.Write(b)
		return err
	})
	return hadGap, err
}

// eachChunk calls f with each piece of a log and its offset, until the log ends or f fails. A gap at the end
// is followed by an empty piece.
func eachChunk(l runner.Log, size int, f func(b []byte, at int64, stderr bool) error) (err error) {
	buf := make([]byte, size)
	for next := int64(0); err == nil; {
		var n int
		n, err = l.Read(buf)
		if at, stderr := l.LastReadPosition(); n > 0 || at > next {
			next = at + int64(n)
			if err := f(buf[:n], at, stderr); err != nil {
				return err
			}
		}
	}
	if errors.Is(err, io.EOF) {
		return nil
	}
	return err
}
