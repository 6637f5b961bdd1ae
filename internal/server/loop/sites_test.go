package loop

import (
	"context"
	"log/slog"
	"reflect"
	"slices"
	"testing"

	"github.com/gpupool/gpupool/internal/core/engine"
	"github.com/gpupool/gpupool/internal/core/work"
	"github.com/gpupool/gpupool/internal/journal/memory"
	"github.com/gpupool/gpupool/internal/site"
	"github.com/gpupool/gpupool/internal/site/freeze"
)

// recordingSite keeps the last command.
type recordingSite struct {
	site.Site
	last work.Command
}

func (s *recordingSite) EnqueueCommand(w work.Command) error {
	s.last = w
	return nil
}

func TestStartCommand(t *testing.T) {
	child := func(_ work.TaskID, _ uint32, parent string) string { return parent + "/child" }
	for _, tc := range []struct {
		name, site string
		trace      func(work.TaskID, uint32, string) string
		spec       work.Spec
		want       []string
	}{
		{"no trace", "a", nil, work.Spec{}, nil},
		{"client's trace", "a", nil, work.Spec{Trace: "x"}, []string{"TRACEPARENT=x"}},
		{"server's span", "a", child, work.Spec{Trace: "x"}, []string{"TRACEPARENT=x/child"}},
		{"task's own", "a", child, work.Spec{Env: []string{"TRACEPARENT=y"}}, nil},
		{"previous driver", "old", nil, work.Spec{}, nil},
	} {
		s := &recordingSite{}
		l := &Loop{cfg: Config{Sites: map[string]site.Site{"a": s}, Trace: tc.trace}}
		l.sendCommand(t.Context(), work.Command{Site: tc.site, Action: work.Start, Spec: &tc.spec})
		if s.last.Spec == nil || !slices.Equal(s.last.Env, tc.want) {
			t.Errorf("%s: the site got %+v, want the environment %v", tc.name, s.last, tc.want)
		}
	}
}

func TestFailureReports(t *testing.T) {
	l := must(Open(t.Context(), Config{Journal: memory.New(), Log: slog.New(slog.DiscardHandler)}))
	command := work.Command{Site: "gone", Action: work.Start}
	l.sendCommand(t.Context(), command)
	l.background.Wait()
	if got, want := (<-l.inbox).ev, engine.FailureEvent(command, "site gone is not served here"); !reflect.DeepEqual(got, want) {
		t.Errorf("an unknown site gave %+v, want %+v", got, want)
	}
	ctx, cancel := context.WithCancel(t.Context())
	reporter := siteReporter{l, ctx, "a"}
	reporter.Failed(command, freeze.ErrCannotMove)
	if _, ok := (<-l.inbox).ev.(engine.ResumeRefused); !ok {
		t.Error("a refused resume was reported as an ordinary failure")
	}
	cancel()
	for range 20 {
		reporter.Failed(command, ctx.Err())
	}
	if len(l.inbox) > 0 {
		t.Error("a command that the shutdown interrupted was reported as failed")
	}
}
