package assess

import (
	"context"
	"fmt"
	"io"
	"maps"
	"os"
	"slices"
	"time"

	"github.com/gpupool/gpupool/internal/input"
)

// FromCSV assesses the readings in a file or a pipe. Without times in the options it takes the whole
// file, and without a step the usual time between two readings.
func FromCSV(ctx context.Context, path string, o Options) (*Result, error) {
	f, err := os.Open(path)
	if err != nil {
		return nil, fmt.Errorf("the samples cannot be read: %w", err)
	}
	defer f.Close()
	return FromReader(ctx, path, f, o)
}

// FromReader is FromCSV for an open file. It makes two passes, so what cannot seek is copied to a
// temporary file during the first.
func FromReader(ctx context.Context, path string, from io.Reader, o Options) (*Result, error) {
	again, canSeek := from.(io.ReadSeeker)
	var start int64
	if canSeek {
		var err error
		start, err = again.Seek(0, io.SeekCurrent)
		canSeek = err == nil
	}
	if !canSeek {
		spool, err := os.CreateTemp("", "gpupool-assess-*")
		if err != nil {
			return nil, fmt.Errorf("%s is a pipe, and no temporary file can be made for it: %w", path, err)
		}
		defer spool.Close()
		_ = os.Remove(spool.Name()) // it lives until it is closed
		from, again = io.TeeReader(from, spool), spool
	}
	s, err := surveyOf(ctx, path, from)
	if err != nil {
		return nil, err
	}
	if _, err := again.Seek(start, io.SeekStart); err != nil {
		return nil, fmt.Errorf("%s cannot be read again: %w", path, err)
	}
	w, err := s.window(&o)
	if err != nil {
		return nil, err
	}
	r := newRecord(w, o.IdleBelow)
	if err := r.fill(ctx, path, again, s); err != nil {
		return nil, err
	}
	if len(r.devices) == 0 {
		return nil, fmt.Errorf("%s has no reading between %s and %s", path, o.From.UTC().Format(time.RFC3339), o.To.UTC().Format(time.RFC3339))
	}
	result, err := analyse(ctx, r, o, path, []string{"utilisation"}, "")
	if err == nil {
		result.Notes = append(s.notes, result.Notes...)
	}
	return result, err
}

// gathering is what was read of a device in the step that is not over yet.
type gathering struct {
	step int
	of   map[int]*sums // by pod, -1 = none
}

type sums struct {
	reading
	n int
}

// fill reads a whole file. The rows of each GPU come in order of time.
func (r *record) fill(ctx context.Context, path string, from io.Reader, s *survey) error {
	var open []*gathering // by device
	_, err := eachLine(ctx, path, from, func(t *input.Table, x line) error {
		s.correct(&x)
		step := r.index(x.time)
		if step < 0 || step >= r.n {
			return nil
		}
		dev := r.device(x.about)
		if b := r.boards[r.devices[dev].board]; x.totalMiB > 0 {
			b.memMiB = x.totalMiB
		}
		if dev == len(open) {
			open = append(open, &gathering{step, map[int]*sums{}})
		}
		g := open[dev]
		if step < g.step {
			return t.Bad("time: %s of GPU %s comes after a later one: sort the rows by time", x.time.UTC().Format(time.RFC3339), x.gpu)
		}
		if step > g.step {
			r.close(dev, g)
			g.step = step
		}
		g.add(r.pod(x.pod), x)
		return nil
	})
	if err != nil {
		return err
	}
	for dev, g := range open {
		r.close(dev, g)
	}
	return nil
}

func (g *gathering) add(pod int, x line) {
	s := g.of[pod]
	if s == nil {
		s = &sums{reading: reading{mean: -1, peak: -1, fit: -1, memMiB: -1}}
		g.of[pod] = s
	}
	s.memMiB = max(s.memMiB, x.mem)
	if x.use >= 0 {
		s.mean = (max(s.mean, 0)*float64(s.n) + x.use) / float64(s.n+1)
		s.n++
		s.peak = max(s.peak, x.use)
		s.fit = s.peak
	}
}

// close takes a step that is over into the record.
func (r *record) close(dev int, g *gathering) {
	pod := r.devices[dev].choose(slices.Collect(maps.Keys(g.of))) // order: choose sorts them
	r.put(dev, g.step, pod, g.of[pod].reading)
	clear(g.of)
}
