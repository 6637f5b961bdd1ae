package serving

import (
	"bytes"
	"context"
	"slices"
	"time"

	"github.com/gpupool/gpupool/internal/models/catalog"
	"github.com/gpupool/gpupool/internal/site/runner"
)

// Bounds of the search for a model's output.
const (
	maxLogBytes     = 4 << 20 // of one model's lines, from each worker
	maxEndedWorkers = 8
	maxTasksScanned = 10_000
	logEndsTimeout  = 3 * time.Second
)

// pastOutput is what a model's engines have written so far.
type pastOutput struct {
	lines     [][]byte
	positions map[runner.ID]int64 // where each worker's log ended
	cut       string              // says that some of what was asked for is missing
}

// readPastOutput reads the workers' logs, newest first, and only as far back as tailLines needs.
func (s *Serving) readPastOutput(ctx context.Context, model string, tailLines int) pastOutput {
	out := pastOutput{positions: map[runner.ID]int64{}}
	enough := func(lines int) bool { return tailLines != 0 && lines >= tailLines }
	workers, hasOlder := s.pool.recentWorkers()
	why := ""
	if hasOlder {
		why = "only the workers that ran most recently were searched"
	}
	begins := map[runner.ID]int64{}
	if def := catalog.Find(s.listed().models, model); def != nil {
		for _, at := range def.LogFrom {
			begins[runner.ID{Task: at.Task, Epoch: at.Epoch}] = at.Offset
		}
	}
	for _, id := range slices.Backward(workers) {
		lines, end, _ := s.readWorker(ctx, id, model, runner.LogOptions{From: begins[id], TailBytes: maxLogBytes})
		if end-begins[id] > maxLogBytes && !enough(len(out.lines)+len(lines)) { // The rest may be a neighbour's lines.
			var whole bool
			lines, end, whole = s.readWorker(ctx, id, model, runner.LogOptions{From: begins[id]})
			if !whole {
				why = "at most its last 4 MiB on each worker are shown; gpupool logs prints all of a worker's task"
			} else if s.isRotated(ctx, id) {
				why = "a worker's log, which its models share, was rotated"
			}
		}
		out.lines = slices.Concat(lines, out.lines)
		out.positions[id] = end
	}
	if enough(len(out.lines)) {
		out.lines = out.lines[len(out.lines)-max(tailLines, 0):]
	} else if why != "" {
		out.cut = "the model's log is cut, and earlier lines may be missing: " + why
	}
	return out
}

// logEnds returns where the workers' logs end now, if they may have lines of a removed model of this name. The lines carry
// no time by which to tell them from a new model's.
func (s *Serving) logEnds(ctx context.Context, model string) (ends []catalog.LogOffset) {
	if !s.History.WasRemoved(model, "") && s.Usage().Requests(model+" (removed)") == 0 { // Only the usage outlives a restart.
		return nil
	}
	ctx, cancel := context.WithTimeout(ctx, logEndsTimeout)
	defer cancel()
	workers, _ := s.pool.recentWorkers()
	for _, id := range workers {
		end := s.scanLog(ctx, id, runner.LogOptions{TailBytes: 1}, model, func([]byte) {})
		ends = append(ends, catalog.LogOffset{Task: id.Task, Epoch: id.Epoch, Offset: end})
	}
	return ends
}

// readWorker returns a model's last lines in a part of a worker's log.
func (s *Serving) readWorker(ctx context.Context, id runner.ID, model string, part runner.LogOptions) (lines [][]byte, end int64, whole bool) {
	size := 0
	whole = true
	end = s.scanLog(ctx, id, part, model, func(line []byte) {
		lines = append(lines, bytes.Clone(line))
		for size += len(line); size > maxLogBytes; lines = lines[1:] {
			size -= len(lines[0])
			whole = false
		}
	})
	return lines, end, whole
}

func (s *Serving) isRotated(ctx context.Context, id runner.ID) bool {
	log, err := s.Programs.Logs(ctx, id, runner.LogOptions{})
	if err != nil {
		return false
	}
	defer log.Close()
	_, _ = log.Read(make([]byte, 1)) // Only the position matters.
	first, _ := log.LastReadPosition()
	return first > 0
}
