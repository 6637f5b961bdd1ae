package intake

import (
	"maps"
	"time"

	"k8s.io/apimachinery/pkg/types"
)

// The intake keeps one record for each job, and one for each pod. Both are created by their first write, and dropped by
// pruneRecords.

// jobRecord is what the intake knows of an owner of pods, beyond the groups of those pods.
type jobRecord struct {
	watched *watchedJob // nil for a kind that gpupool does not suspend, and once it has ended

	probe     *probe // set while the pods of a held Job are being found out
	wasProbed bool
	gotNoPods bool        // when it was last resumed, for no known reason
	triedAt   time.Time   // when it was last resumed to see whether it can get pods
	suspended *waitingJob // set while it waits in the queue, with stand-ins for its pods
	resumed   *waitingJob // set from then until its pods have come

	refusal        string    // why the pods of a held Job cannot be created
	retryAt        time.Time // after a call has failed
	repairedAt     time.Time // see repairOf
	podlessSince   time.Time // see holdPodlessJobs
	leftAloneUntil time.Time // it is not suspended before then
	missedPodsWait bool      // its pods were still coming when their time was up

	clock runClock

	victims       []types.UID // the pods that it has preempted for room in its ResourceQuota
	victimsSeenAt time.Time   // when one of those last ran

	splitGangs    []string // by replicaGroupKey: gangs with mixed pod sizes that are queued as one task per size
	uncheckedPath string   // its API path, if it lost a pod while no server ran; see warnOfFalseSuccesses
	recentEvents  []string // since the last resync, so that a gang's pods cause one
}

// podRecord is what the intake knows of a pod, beyond the table of pods.
type podRecord struct {
	// These are cleared when it is no longer gated.
	group            string            // "" until it is assigned to one
	firstAnnotations map[string]string // when it joined its group
	lastEvent        string

	replicaGroup string // its replicaGroupKey
	rerunEnsured bool   // see syncReruns
}

// records has the zero value for each object that it does not know.
type records[T any] map[types.UID]*T

// of returns a copy of an object's record.
func (r records[T]) of(uid types.UID) (record T) {
	if r[uid] != nil {
		record = *r[uid]
	}
	return record
}

// edit returns an object's record, and creates it if necessary.
func (r records[T]) edit(uid types.UID) *T {
	if r[uid] == nil {
		r[uid] = new(T)
	}
	return r[uid]
}

// suspendedJobs lists the jobs that wait with stand-ins, unordered.
func (in *Intake) suspendedJobs() []*waitingJob {
	return in.waitingJobs(func(r *jobRecord) *waitingJob { return r.suspended })
}

// resumedJobs lists the jobs whose pods have yet to come, unordered.
func (in *Intake) resumedJobs() []*waitingJob {
	return in.waitingJobs(func(r *jobRecord) *waitingJob { return r.resumed })
}

func (in *Intake) waitingJobs(field func(*jobRecord) *waitingJob) (jobs []*waitingJob) {
	for _, r := range in.jobs { // map order is irrelevant: the result is unordered
		if job := field(r); job != nil {
			jobs = append(jobs, job)
		}
	}
	return jobs
}

// pruneRecords is called at each resync.
func (in *Intake) pruneRecords() {
	mayRepeatEvents := in.resyncCount%int(repeatEventsEvery/resyncEvery) == 0
	isPresent := in.Pods.AllControllerPods()
	for _, p := range in.Pods.Live() { // map order is irrelevant: a set
		isPresent[p.UID] = true
	}
	for uid, r := range in.pods { // map order is irrelevant: the iterations are independent
		switch {
		case in.Pods.IsGated(uid):
			if mayRepeatEvents {
				r.lastEvent = ""
			}
		case isPresent[uid]:
			r.group, r.firstAnnotations, r.lastEvent = "", nil, ""
		default:
			delete(in.pods, uid)
		}
	}

	hasGroup := map[types.UID]bool{}
	for _, g := range in.groups { // map order is irrelevant: a set
		hasGroup[g.UID] = true
	}
	maps.DeleteFunc(in.jobs, func(uid types.UID, r *jobRecord) bool {
		r.recentEvents = nil
		return !hasGroup[uid] && r.watched == nil && r.probe == nil && r.suspended == nil && r.resumed == nil && r.uncheckedPath == ""
	})
}
