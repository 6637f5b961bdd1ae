package members

import (
	"testing"
	"testing/synctest"
	"time"

	corev1 "k8s.io/api/core/v1"
	"k8s.io/apimachinery/pkg/types"

	"github.com/gpupool/gpupool/internal/site"
	"github.com/gpupool/gpupool/internal/site/kubernetes/kubetest"
	"github.com/gpupool/gpupool/internal/site/runner"
	"github.com/gpupool/gpupool/internal/site/unittest"
)

func TestFailedPodIsReplacedInPlace(t *testing.T) {
	f := newFixture(2).see(jobPod(0).RunningOn("n"), jobPod(1).RunningOn("n").Exited(1))
	larger, same := kubetest.MakePod("larger").Requests(2, 0).Gated(), kubetest.MakePod("same").Gated()
	left := f.see(larger, same).FillVacancies(t.Context(), f.task, []*corev1.Pod{larger.Pod, same.Pod})
	unittest.Equal(t, "pods left", left, []*corev1.Pod{larger.Pod})
	unittest.Equal(t, "the task's pods", f.task.pods, []types.UID{"p0", "same"})
	f.ReconcileVacancies(t.Context(), f.task)
	unittest.Equal(t, "reactions", f.reactions, []string{"replacement"})

	started := kubetest.MakePod("same").OfJob().Adopted(1).RunningOn("n").Pod
	f.NoteStarted(memberID(1), started)
	f.Observe(jobPod(1).Exited(1).Pod, true)
	running, err := f.Running(memberID(1))
	kubetest.Must(t, err)
	unittest.Equal(t, "running pod", running, started)
	unittest.Equal(t, "started pods", len(f.Started()), 2)
}

func TestReplacementThatArrivesBeforeItsEpochIsKnown(t *testing.T) {
	f := newFixture(1).see(jobPod(0).Exited(1))
	next := kubetest.MakePod("next").Gated()
	f.task.Epoch = 0
	f.see(next).FillVacancies(t.Context(), f.task, []*corev1.Pod{next.Pod})
	f.task.Epoch = 1
	f.ReconcileVacancies(t.Context(), f.task)
	unittest.Equal(t, "reactions", f.reactions, []string{"replacement"})
}

func TestNodeFaultRequeuesOnlyStrictGangs(t *testing.T) {
	for _, loose := range []bool{false, true} {
		f := newFixture(2)
		f.task.Inferred = loose
		next := kubetest.MakePod("next").Gated()
		f.see(jobPod(0).RunningOn("n"), jobPod(1).BoundTo("n").Failed("OutOfcpu"), next)
		left := f.FillVacancies(t.Context(), f.task, []*corev1.Pod{next.Pod})
		unittest.Equal(t, "reactions", f.reactions, []string{"node fault"})
		unittest.Equal(t, "the task is requeued", f.exit(1).KilledExternally, !loose)
		unittest.Equal(t, "the new pod queues alone", len(left) == 1, loose)
	}
}

func TestVacancies(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		f := newFixture(5).see(jobPod(0).RunningOn("n"), jobPod(1).Exited(1), jobPod(2).Exited(0))
		f.members[memberID(4)].awaitingCreation = true
		vacant, occupied, _ := f.ReconcileVacancies(t.Context(), f.task)
		unittest.Equal(t, "occupied", occupied, true)
		unittest.Equal(t, "vacancies", vacant, map[runner.ID]Vacancy{
			memberID(1): {Since: time.Now(), Failed: true, Crashed: true},
			memberID(3): {Since: time.Now(), NeverHadPod: true},
			memberID(4): {Since: time.Now(), NeverHadPod: true, AwaitingCreation: true},
		})
		f.EndMemberWithoutPod(memberID(1), nil)
		f.EndMemberWithoutPod(memberID(4), &runner.Exit{Code: 9})
		f.EndMemberWithoutPod(memberID(5), &runner.Exit{})
		unittest.Equal(t, "exits", []*runner.Exit{f.exit(1), f.exit(4)}, []*runner.Exit{{Code: 1}, {Code: 9}})

		unittest.Equal(t, "vacating while it runs", f.HasTerminatingPod(f.task), false)
		f.see(jobPod(0).RunningOn("n").Terminating())
		unittest.Equal(t, "vacating once deleted", f.HasTerminatingPod(f.task), true)
	})
}

func TestQueuedTaskLosesDeletedPod(t *testing.T) {
	kept, deleted := kubetest.MakePod("kept").Gated(), kubetest.MakePod("deleted").Gated()
	f := newFixture(0).see(kept)
	task := NewTaskPods(site.Adopted{Members: 2}, []*corev1.Pod{kept.Pod, deleted.Pod})
	f.VacateUngated(task)
	unittest.Equal(t, "the task's pods", task.pods, []types.UID{"kept", ""})
	unittest.Equal(t, "pods to requeue", f.Remove(task), []*corev1.Pod{kept.Pod})
}

func TestRestoreFindsRunningPods(t *testing.T) {
	f := newFixture(0).see(jobPod(0).RunningOn("n"))
	f.Restore([]site.Adopted{{Task: 1, Epoch: 1, Members: 2, Parts: []site.Part{{Host: "n", Ungated: true}, {SucceededEarly: true}}}})
	task := f.StartTracking(nil)[0]
	places, _ := f.UnfinishedMembers(task)
	unittest.Equal(t, "places", places, 1)
	unittest.Equal(t, "the task's pods", task.pods, []types.UID{"p0", ""})
}
