package utilisation

import (
	"errors"
	"fmt"
	"net"
	"testing"
	"testing/synctest"
	"time"

	"k8s.io/apimachinery/pkg/types"

	"github.com/gpupool/gpupool/internal/site/driver/dcgm"
	"github.com/gpupool/gpupool/internal/site/kubernetes/inventory"
	"github.com/gpupool/gpupool/internal/site/kubernetes/kubetest"
	"github.com/gpupool/gpupool/internal/site/kubernetes/members"
	"github.com/gpupool/gpupool/internal/site/kubernetes/podinfo"
	"github.com/gpupool/gpupool/internal/site/unittest"
)

func TestUtilisationNeedsAFullWindow(t *testing.T) {
	start := time.Unix(1_800_000_000, 0)
	const pod = "research/notebook-0"
	use := func(compute ...float64) (out []dcgm.Usage) {
		for i, c := range compute {
			out = append(out, dcgm.Usage{GPU: fmt.Sprint("GPU-", i), Instance: dcgm.Whole, Pod: pod, Compute: c, MemMiB: 100})
		}
		return out
	}
	idle := use(0)
	for _, x := range []struct {
		what  string
		looks [][]dcgm.Usage // nil: it did not answer
		began time.Duration
		later time.Duration
		want  string
	}{
		{"too few scrapes", [][]dcgm.Usage{idle, idle, idle}, 0, 0, "[]"},
		{"it idles", [][]dcgm.Usage{idle, idle, idle, idle}, 0, 0, "[0]"},
		{"busy in one scrape", [][]dcgm.Usage{idle, use(0.9), idle, idle}, 0, 0, "[0.9]"},
		{"busy before that", [][]dcgm.Usage{use(0.9), idle, idle, idle, idle}, 0, 0, "[0]"},
		{"one scrape lacks it", [][]dcgm.Usage{idle, idle, {}, idle}, 0, 0, "[]"},
		{"one scrape has no value", [][]dcgm.Usage{idle, use(-1), idle, idle}, 0, 0, "[-1]"},
		{"one scrape fails", [][]dcgm.Usage{idle, idle, idle, nil, idle}, 0, 0, "[0]"},
		{"the exporter stops responding", [][]dcgm.Usage{idle, idle, idle, idle, nil, nil, nil}, 0, time.Second, "[]"},
		{"more GPUs than allocated", [][]dcgm.Usage{use(0, 0), use(0, 0), use(0, 0), use(0, 0)}, 0, 0, "[]"},
		{"the pod name was reused", [][]dcgm.Usage{idle, idle, idle, idle}, 30 * time.Second, 0, "[]"},
	} {
		var e exporter
		now := start
		for _, l := range x.looks {
			now = now.Add(scrapeInterval)
			var err error
			if l == nil {
				err = errors.New("no answer")
			}
			e.record(now, l, err)
		}
		got := []float64{}
		for _, u := range e.usageOf(pod, start.Add(x.began), 1, now.Add(x.later)) {
			got = append(got, u.Compute)
		}
		if fmt.Sprint(got) != x.want {
			t.Errorf("%s: %v, want %s", x.what, got, x.want)
		}
	}
}

func TestNewestExporterOfNodeIsUsed(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		nodes := inventory.New("", nil, false)
		n, slice := kubetest.DRANode("n")
		nodes.UpdateResourceSlice(slice, false)
		nodes.UpdateNode(n, false)
		e := New(nodes, members.NewTable("", "", nodes, members.Callbacks{}))
		e.pods.Observe(kubetest.MakePod("p").Member(0).Annotation(podinfo.AnnotationGPUNumbers, "0").RunningOn("n").Pod, false)
		unittest.Equal(t, "without exporters", e.Usage(), nil)

		pod := kubetest.MakePod("exporter").OwnedBy("apps/v1", "DaemonSet").BoundTo("n").Pod
		current := &exporter{pod: pod}
		e.byPod = map[types.UID]*exporter{"old": {pod: pod}, "current": current}
		for range scrapeWindow + 1 {
			time.Sleep(scrapeInterval)
			current.record(time.Now(), []dcgm.Usage{{Pod: "team/p", Compute: 0.5}}, nil)
		}
		unittest.Equal(t, "utilisation", e.Usage()[0].Compute, 0.5)
		unittest.Equal(t, "advice", e.WhyUnmeasured(), "")

		current.record(time.Now(), []dcgm.Usage{{}}, nil)
		unittest.Equal(t, "without pod labels", e.WhyUnmeasured(), "dcgm-exporter on n does not report pod labels\n"+
			"kubectl -n team set env daemonset/owner DCGM_EXPORTER_KUBERNETES=true KUBERNETES_ENABLE_DRA=true")
		current.record(time.Now(), nil, &net.OpError{Op: "dial", Err: errors.New("refused")})
		unittest.Contains(t, "unreachable", e.WhyUnmeasured(), "/metrics: refused\n")
	})
}
