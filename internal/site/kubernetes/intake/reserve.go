package intake

import (
	"cmp"
	"context"
	"slices"
	"time"

	corev1 "k8s.io/api/core/v1"
)

// Pods without GPUs do not pass through gpupool, so their successors could take a node's CPUs for ever while its GPUs stand idle.
// For a gang within its tenant's guarantee, the CPUs and memory that come free are reserved. Nothing is evicted for that.

const (
	reserveEvery = time.Second
	// reserveLinger carries a reservation over the moments in which its gang changes from rejected to queued to placed.
	reserveLinger = 3 * time.Second
	// maxReserveChecks bounds the gangs that one round compares with all nodes.
	maxReserveChecks = 32
)

// syncReservations is called at each tick.
func (in *Intake) syncReservations(ctx context.Context) {
	if time.Since(in.reservedAt) < reserveEvery {
		return
	}
	in.reservedAt = time.Now()
	isSeen, claimedMilli, checks := map[string]bool{}, map[string]int{}, 0
	for _, gang := range in.queuedGangs() {
		name, tenant := in.pods.of(gang.pods[0].UID).group, in.q.TenantOf(gang.pods[0].Namespace)
		if isSeen[name] {
			continue
		}
		isSeen[name] = true
		i := slices.IndexFunc(gang.group.tasks, func(k *podTask) bool { return k.Task == gang.task })
		mayStart := i < 0 && gang.group.exceedsCluster || i >= 0 && !gang.group.tasks[i].Held
		team, _ := in.q.TeamHeadroom(gang.pods[0].Namespace)
		guaranteed := cmp.Or(team, tenant) // Team mates claim one guarantee.
		milli := claimedMilli[guaranteed] + in.milliOf(gang.pods)
		if !mayStart || checks == maxReserveChecks || !in.q.WithinGuarantee(tenant, milli) {
			continue
		}
		checks++
		shortage := in.Nodes.HostShortageOf(gang.pods)
		isNew := shortage.Nodes != nil && in.Binder.Reserve(ctx, name, gang.pods, shortage.Nodes)
		if !in.Binder.HasReservation(name) {
			continue
		}
		claimedMilli[guaranteed], gang.group.reservedUntil = milli, in.reservedAt.Add(reserveLinger)
		if i < 0 && (isNew || shortage.Text == "") { // The engine has rejected it, and may accept it now.
			gang.group.submitNextTick = true
		} else if isNew {
			gang.group.tasks[i].explainedAt = time.Time{}
		}
	}
	in.Binder.KeepReservations(ctx, func(name string) bool {
		g := in.groups[name]
		isStarting := func(k *podTask) bool { return k.expectsPods || in.Pods.AwaitsFirstPod(k.TaskPods) } // Its pods take it over.
		return g != nil && (in.reservedAt.Before(g.reservedUntil) || slices.ContainsFunc(g.tasks, isStarting))
	})
}

// describeHostShortage says that pods without GPUs are in the way of some gated pods, or returns "".
func (in *Intake) describeHostShortage(pods []*corev1.Pod) string {
	if len(pods) == 0 || pods[0].Spec.NodeName != "" {
		return ""
	}
	text := in.Nodes.HostShortageOf(pods).Text
	if text != "" && in.Binder.HasReservation(in.pods.of(pods[0].UID).group) {
		text += "; what comes free there is kept for it, because it is within its tenant's guarantee"
	}
	return text
}
