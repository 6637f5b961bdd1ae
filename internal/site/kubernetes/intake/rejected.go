package intake

import (
	"cmp"
	"slices"

	corev1 "k8s.io/api/core/v1"

	"github.com/gpupool/gpupool/internal/site"
	"github.com/gpupool/gpupool/internal/site/kubernetes/podinfo"
	"github.com/gpupool/gpupool/internal/site/kubernetes/workload"
)

// recordRejection records, in a group and on its pods, why they cannot be queued.
func (in *Intake) recordRejection(g *group, pods []*corev1.Pod, err error) {
	g.rejection = err.Error()
	for _, p := range pods {
		in.recordOnce(podEvent{pod: p, text: "cannot be queued: " + g.rejection, warning: true})
	}
}

// recordHostShortage is recordRejection for pods that fit no node only because of the pods without GPUs there.
func (in *Intake) recordHostShortage(g *group, pods []*corev1.Pod, text string) {
	g.rejection = text
	for _, p := range pods {
		in.recordEvent(p, "is waiting: "+text)
	}
}

// reportRejected tells the server which pods cannot be queued. They have no task, so no list of tasks shows them.
func (in *Intake) reportRejected() {
	var all []site.Rejected
	for _, g := range in.groups { // map order is irrelevant: they are sorted
		if g.rejection == "" || len(g.unassigned) == 0 {
			continue
		}
		p := g.unassigned[0]
		all = append(all, site.Rejected{
			Namespace: p.Namespace,
			Name:      g.Name,
			Pool:      p.Annotations[podinfo.AnnotationPool],
			Pods:      len(g.unassigned),
			Reason:    g.rejection,
		})
	}
	for _, r := range in.jobs { // map order is irrelevant: they are sorted
		if job := r.watched; r.refusal != "" && job != nil && job.JobState() == workload.JobQueued && job.CanBeHeld() {
			p, count := job.TemplatePod()
			all = append(all, site.Rejected{
				Namespace: p.Namespace, Name: "Job/" + job.Metadata.Name, Pool: p.Annotations[podinfo.AnnotationPool], Pods: count, Reason: r.refusal,
			})
		}
	}
	slices.SortFunc(all, func(a, b site.Rejected) int {
		return cmp.Or(cmp.Compare(a.Namespace, b.Namespace), cmp.Compare(a.Name, b.Name), cmp.Compare(a.Reason, b.Reason))
	})
	in.q.SetRejected(all)
}
