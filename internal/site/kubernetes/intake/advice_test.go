package intake

import (
	"fmt"
	"net/http"
	"slices"
	"strings"
	"testing"
	"time"

	corev1 "k8s.io/api/core/v1"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"

	"github.com/gpupool/gpupool/internal/core/work"
	"github.com/gpupool/gpupool/internal/site/kubernetes/podinfo"
	"github.com/gpupool/gpupool/internal/site/unittest"
)

// expectWarned checks the kinds of the objects that have been warned with a text since it was last called.
func (f *fixture) expectWarned(text string, kinds ...string) {
	f.t.Helper()
	f.advise(f.t.Context())
	var got []string
	for len(f.events) > 0 {
		if e := <-f.events; e.warning && strings.Contains(e.text, text) {
			got = append(got, e.owner.Kind)
		}
	}
	slices.Sort(got)
	unittest.Equal(f.t, "warned of "+text, got, kinds)
}

func (f *fixture) manage(namespace string) {
	f.api.Reply("GET namespaces", fmt.Sprintf(`{"items": [{"metadata": {"name": %q}}]}`, namespace))
}

func TestLongGracePeriod(t *testing.T) {
	ownPolicy := owner{"batch/v1", "Job", `"spec": {"completions": 1, "podFailurePolicy": {"rules": []}}`}
	for name, c := range map[string]struct {
		owner   owner
		seconds int64
		warned  []string
	}{
		"a Job":                 {job(1), 3600, []string{"Job", "Pod"}},
		"a server":              {replicaSet(1), 3600, []string{"Pod", "ReplicaSet"}},
		"within the limit":      {job(1), 1800, nil},
		"a Job that opts out":   {ownPolicy, 3600, nil},
		"an operator's own job": {kubeflowJob("PyTorchJob", 1), 3600, nil},
	} {
		scenario(t, name, c.owner, func(f *fixture) {
			f.MaxGrace = 30 * time.Minute
			f.observe(f.pod("worker").Gated().With(func(p *corev1.Pod) { p.Spec.TerminationGracePeriodSeconds = &c.seconds }))
			f.expectWarned("may get only 30m", c.warned...)
			for _, s := range f.queue.specs {
				unittest.Equal(f.t, "the task's grace period", s.Grace, time.Duration(c.seconds)*time.Second)
			}
		})
	}
	scenario(t, "it runs already when the limit is lowered", job(1), func(f *fixture) {
		f.MaxGrace = 2 * time.Hour
		f.start("a")
		f.observe(f.member("a", 0).RunningOn("n").With(func(p *corev1.Pod) { p.Spec.TerminationGracePeriodSeconds = new(int64(3600)) }))
		f.expectWarned("may get only")
		f.MaxGrace = 10 * time.Minute
		f.expectWarned("may get only 10m", "Job", "Pod")
		f.expectWarned("may get only")
	})
	scenario(t, "its true end is reported", job(1), func(f *fixture) {
		f.start("a")
		end := time.Now().Add(time.Hour)
		f.observe(f.member("a", 0).RunningOn("n").With(func(p *corev1.Pod) {
			p.DeletionTimestamp, p.DeletionGracePeriodSeconds = &metav1.Time{Time: end}, new(int64(3600))
		}))
		time.Sleep(time.Minute)
		f.advise(f.t.Context())
		unittest.Equal(f.t, "the termination", f.queue.obstacles.Terminating[1], work.Termination{Grace: time.Hour, Until: work.TimeOf(end)})
	})
}

func TestBudgetInTheWay(t *testing.T) {
	for policy, protectsUnready := range map[string]bool{"IfHealthyBudget": true, "AlwaysAllow": false} {
		scenario(t, policy, replicaSet(1), func(f *fixture) {
			f.start("a")
			f.api.Reply("GET poddisruptionbudgets", `{"items": [{"metadata": {"namespace": "team"}, "spec": {"selector": {}, "unhealthyPodEvictionPolicy": "`+policy+`"}}]}`)
			for ready, want := range map[corev1.ConditionStatus]bool{corev1.ConditionTrue: true, corev1.ConditionFalse: protectsUnready} {
				f.observe(f.member("a", 0).RunningOn("n").With(func(p *corev1.Pod) {
					p.Status.Conditions = []corev1.PodCondition{{Type: corev1.PodReady, Status: ready}}
				}))
				f.resyncAfter(time.Second)
				unittest.Equal(f.t, "protected while ready is "+string(ready), f.queue.protected[1], want)
			}
		})
	}
	const healthy = `"status": {"currentHealthy": 2, "desiredHealthy": 2}`
	for name, c := range map[string]struct {
		budgets     []string
		phase       corev1.PodPhase
		isProtected bool
	}{
		"enough others are ready": {[]string{healthy}, corev1.PodRunning, false},
		"too few are":             {[]string{`"status": {"currentHealthy": 1, "desiredHealthy": 2}`}, corev1.PodRunning, true},
		"it is pending":           {[]string{`"status": {}`}, corev1.PodPending, false},
		"two budgets select it":   {[]string{healthy, healthy}, corev1.PodRunning, true},
	} {
		scenario(t, name, replicaSet(1), func(f *fixture) {
			f.start("a")
			const head = `{"metadata": {"namespace": "team"}, "spec": {"selector": {}}, `
			f.api.Reply("GET poddisruptionbudgets", `{"items": [`+head+strings.Join(c.budgets, "}, "+head)+`}]}`)
			f.observe(f.member("a", 0).RunningOn("n").With(func(p *corev1.Pod) { p.Status.Phase = c.phase }))
			f.resyncAfter(time.Second)
			unittest.Equal(f.t, "the unready pod is protected", f.queue.protected[1], c.isProtected)
		})
	}
	scenario(t, "is named", replicaSet(1), func(f *fixture) {
		f.start("a")
		f.api.Reply("GET poddisruptionbudgets", `{"items": [{"metadata": {"namespace": "team", "name": "serve", "uid": "b"}, "spec": {"selector": {}}}]}`)
		f.resyncAfter(time.Second)
		f.expectWarned("PodDisruptionBudget serve") // Nobody is waiting yet.
		f.queue.kept = []work.TaskID{1}
		f.expectWarned("PodDisruptionBudget serve", "Pod", "PodDisruptionBudget", "ReplicaSet")
		f.expectWarned("PodDisruptionBudget serve")
		unittest.Contains(f.t, "for doctor", f.publishedAnnotations[annotationBudgets], "kubectl -n team edit poddisruptionbudget serve")

		f.api.Reply("GET poddisruptionbudgets", http.StatusForbidden)
		f.resyncAfter(time.Second)
		f.advise(f.t.Context())
		unittest.Equal(f.t, "the budgets are unknown", f.queue.obstacles.BudgetsUnknown, true)
		unittest.Contains(f.t, "for doctor", f.publishedAnnotations[annotationBudgets], "cannot list PodDisruptionBudgets")
	})
}

func TestLateAnnotationIsWarnedOf(t *testing.T) {
	scenario(t, "a late priority", job(1), func(f *fixture) {
		f.observe(f.pod("a").Gated().Annotation(podinfo.AnnotationPriority, "low"))
		f.expectWarned("has no effect")
		f.observe(f.pod("a").Gated().Annotation(podinfo.AnnotationPriority, "high"))
		f.expectWarned("task set TASK --priority", "Job", "Pod")
	})
}

func TestNamespaceCalledModelsIsTold(t *testing.T) {
	scenario(t, "with the remedy", job(1), func(f *fixture) {
		f.observe(f.pod("a").Gated().With(func(p *corev1.Pod) { p.Namespace = "models" }))
		f.expectWarned("namespaces: [models]", "Job", "Pod")
	})
}

func TestRecreatedAccountIsConfirmedLate(t *testing.T) {
	scenario(t, "after the API server has forgotten the old token", job(1), func(f *fixture) {
		for _, x := range []struct{ uid, confirmed string }{{"old", "old"}, {"new", ""}, {"new", ""}, {"new", "new"}} {
			f.api.Reply("GET serviceaccounts/gpupool", fmt.Sprintf(`{"metadata": {"uid": %q}}`, x.uid))
			f.syncAccount(f.t.Context())
			unittest.Equal(f.t, "the confirmed account", f.publishedAnnotations[annotationAccount], x.confirmed)
			time.Sleep(10 * time.Second)
		}
	})
}

func TestRunningPodGoesFirstAfterARestore(t *testing.T) {
	scenario(t, "its old task ends, and others wait", replicaSet(2), func(f *fixture) {
		f.create("started", "queued")
		f.Pods.Observe(f.pod("started").Gated().Pod, true /* gone */)
		f.Pods.Observe(f.pod("started").RunningOn("n").Pod, false /* gone */)
		f.pods.edit(f.pod("started").Pod.UID).group = "" // The new server has never seen it gated.
		f.manage("team")
		f.queue.calls = nil
		f.Superseded = map[work.TaskID]bool{1: true}
		f.countDetachedPods(f.t.Context())
		f.expect("hold true", "hold true", "cancel", "submit 1 pods")
	})
}
