package serving

import (
	"context"
	"io"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/gpupool/gpupool/internal/core/work"
	"github.com/gpupool/gpupool/internal/models/endpoint"
	"github.com/gpupool/gpupool/internal/models/resolve"
	"github.com/gpupool/gpupool/internal/site/runner"
	"github.com/gpupool/gpupool/internal/site/unittest"
)

// rotatedLogs follows runner.LogOptions for a log that has lost its first bytes.
type rotatedLogs struct {
	cannedLogs
	lost int64
}

func (r rotatedLogs) Logs(_ context.Context, _ runner.ID, o runner.LogOptions) (runner.Log, error) {
	from := r.lost
	if o.TailBytes > 0 {
		from = max(from, int64(len(r.text))-o.TailBytes)
	}
	return &positionedLog{ReadCloser: io.NopCloser(strings.NewReader(r.text[from:])), next: from}, nil
}

type positionedLog struct {
	io.ReadCloser
	last, next int64
}

func (l *positionedLog) Read(b []byte) (int, error) {
	n, err := l.ReadCloser.Read(b)
	l.last, l.next = l.next, l.next+int64(n)
	return n, err
}

func (l *positionedLog) LastReadPosition() (at int64, stderr bool) { return l.last, true }

func TestQuietModelBesideALoudOne(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s := servingWith(t, commandModel("quiet"))
		s.pool.opts.WorkerCommand = []string{"1h"}
		must(t, s.pool.Submit(t.Context(), endpoint.Submission{Class: resolve.Class{Pool: "main", Request: work.Request{GPUs: 1}}}))
		time.Sleep(time.Minute)
		log := cannedLogs{text: "quiet: hello\n" + strings.Repeat("loud: "+strings.Repeat(".", 1023)+"\n", 5000)}
		read := func(model string, tail int, lost int64) [2]any {
			s.Programs = rotatedLogs{log, lost}
			past := s.readPastOutput(t.Context(), model, tail)
			return [2]any{len(past.lines), past.cut != ""}
		}
		unittest.Equal(t, "quiet", read("quiet", 0, 0), [2]any{1, false})
		unittest.Equal(t, "quiet, rotated", read("quiet", 5, 100), [2]any{0, true})
		unittest.Equal(t, "loud", read("loud", 0, 0), [2]any{4096, true})
		unittest.Equal(t, "loud, last lines", read("loud", 5, 100), [2]any{5, false})
	})
}
