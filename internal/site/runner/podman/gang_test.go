package podman_test

import (
	"context"
	"os"
	"slices"
	"testing"
	"time"

	"github.com/gpupool/gpupool/internal/site/hosttest"
	"github.com/gpupool/gpupool/internal/site/runner/podman"
)

// A server stops after it has created the pod of a gang, and before it starts any member.
// The next one removes the pod.
func TestPodOfInterruptedGang(t *testing.T) {
	hosttest.Long(t)
	p := newFixture(t, func(o *podman.Options, p *fixture) {
		const hangOnStart = `case " $* " in *" start "*) touch "$0" && exec sleep 1000 ;; esac; exec "$@"`
		o.Command = slices.Concat([]string{"sh", "-c", hangOnStart, p.path("hangs")}, o.Command)
	})
	s := p.spec("true")
	s.Members, s.Gang.Hosts = 2, []string{"h1", "h1"}
	ctx, stop := context.WithCancel(testContext(t))
	go func() {
		defer stop()
		for ctx.Err() == nil {
			if _, err := os.Stat(p.path("hangs")); err == nil {
				return
			}
			time.Sleep(10 * time.Millisecond)
		}
	}()
	if err := p.Start(ctx, s); err == nil || p.pod.Run(t, "pod", "ps", "--quiet") == "" {
		t.Fatalf("want an interrupted start that leaves a pod, got %v", err)
	}
	next, err := open(p.dir, podman.Options{Command: p.pod.Command})
	if err == nil {
		_, err = next.List(testContext(t))
	}
	if err != nil {
		t.Fatal(err)
	}
	p.expectCleanedUp(t)
}
