package assess

import (
	"context"
	"fmt"
	"io"
	"maps"
	"os"
	"slices"

	"github.com/gpupool/gpupool/internal/input"
)

// FromCSV assesses the samples in a file or a pipe. The period defaults to the whole file, and the step to the
// median sampling interval.
func FromCSV(ctx context.Context, path string, o Options) (*Result, error) {
	f, err := os.Open(path)
	if err != nil {
		return nil, fmt.Errorf("the samples cannot be read: %w", err)
	}
	defer f.Close()
	return FromReader(ctx, path, f, o)
}

// FromReader is FromCSV for an open file. It makes two passes, so it spools input that cannot seek to a temporary
// file.
func FromReader(ctx context.Context, path string, from io.Reader, o Options) (*Result, error) {
	seeker, canSeek := from.(io.ReadSeeker)
	var start int64
	if canSeek {
		var err error
		start, err = seeker.Seek(0, io.SeekCurrent)
		canSeek = err == nil
	}
	if !canSeek {
		spool, err := os.CreateTemp("", "gpupool-assess-*")
		if err != nil {
			return nil, fmt.Errorf("%s is a pipe, and no temporary file can be made for it: %w", path, err)
		}
		defer spool.Close()
		_ = os.Remove(spool.Name()) // The file remains readable until it is closed.
		from = io.TeeReader(from, spool)
		seeker = spool
	}

	// The first pass surveys the file for its time range and sampling interval.
	surveyed, err := surveyOf(ctx, path, from)
	if err != nil {
		return nil, err
	}
	if _, err := seeker.Seek(start, io.SeekStart); err != nil {
		return nil, fmt.Errorf("%s cannot be read again: %w", path, err)
	}
	period, err := surveyed.window(&o)
	if err != nil {
		return nil, err
	}

	// The second pass reduces the samples to the history of each device in equal time steps.
	history := newUsageHistory(period, o.IdleBelow)
	if err := history.fill(ctx, path, seeker, surveyed); err != nil {
		return nil, err
	}
	if len(history.devices) == 0 {
		return nil, fmt.Errorf("%s has no reading between %s and %s", path, formatTime(o.From), formatTime(o.To))
	}
	return analyse(ctx, history, o, path, []string{"utilisation"}, surveyed.notes)
}

// stepAccumulator accumulates one device's samples in the current step.
type stepAccumulator struct {
	step  int
	byPod map[int]*runningReading // by pod index; the key -1 collects samples without a pod
}

// runningReading is the mean and the peaks of the samples so far. A value of -1 is not known yet.
type runningReading struct {
	reading
	n int // the number of samples in the mean
}

// fill reads all samples into the history. Each GPU's rows must be in time order.
func (h *usageHistory) fill(ctx context.Context, path string, from io.Reader, s *survey) error {
	var accumulators []*stepAccumulator // by device
	_, err := eachRow(ctx, path, from, func(t *input.Table, x csvRow) error {
		s.normalize(&x)
		step := h.index(x.time)
		if step < 0 || step >= h.stepCount {
			return nil
		}
		dev := h.device(x.deviceInfo)
		// A board is the physical GPU that the device belongs to.
		if b := h.boards[h.devices[dev].board]; x.totalMiB > 0 {
			b.memMiB = x.totalMiB
		}
		if dev == len(accumulators) { // The device is new.
			accumulators = append(accumulators, &stepAccumulator{step, map[int]*runningReading{}})
		}
		acc := accumulators[dev]
		if step < acc.step {
			return t.RowError("time: %s of GPU %s comes after a later one: sort the rows by time", formatTime(x.time), x.gpu)
		}
		if step > acc.step {
			h.closeStep(dev, acc)
			acc.step = step
		}
		acc.add(h.pod(x.pod), x)
		return nil
	})
	if err != nil {
		return err
	}
	for dev, acc := range accumulators {
		h.closeStep(dev, acc)
	}
	return nil
}

func (acc *stepAccumulator) add(pod int, x csvRow) {
	s := acc.byPod[pod]
	if s == nil {
		s = &runningReading{reading: reading{mean: -1, peak: -1, smPeak: -1, memMiB: -1}}
		acc.byPod[pod] = s
	}
	s.memMiB = max(s.memMiB, x.mem)
	if x.utilisation >= 0 {
		s.mean = (max(s.mean, 0)*float64(s.n) + x.utilisation) / float64(s.n+1)
		s.n++
		s.peak = max(s.peak, x.utilisation)
		s.smPeak = s.peak // A CSV file has no separate measure of SM activity.
	}
}

// closeStep adds a completed step to the history.
func (h *usageHistory) closeStep(dev int, acc *stepAccumulator) {
	pod := h.devices[dev].choosePod(slices.Collect(maps.Keys(acc.byPod))) // map order is irrelevant: choosePod sorts them
	h.put(dev, acc.step, pod, acc.byPod[pod].reading)
	clear(acc.byPod)
}
