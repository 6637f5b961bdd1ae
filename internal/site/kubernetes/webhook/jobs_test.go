package webhook

import (
	"strings"
	"testing"

	jsonpatch "gopkg.in/evanphx/json-patch.v4"

	"github.com/gpupool/gpupool/internal/site/kubernetes/kubetest"
	"github.com/gpupool/gpupool/internal/site/kubernetes/workload"
	"github.com/gpupool/gpupool/internal/site/unittest"
)

// Merge patches that make up a Job. TestKubernetesSyncs has the real clients, and the real API server's managedFields.
const (
	gpuJob = `{"apiVersion": "batch/v1", "kind": "Job", "metadata": {"name": "j"},
		"spec": {"suspend": false, "template": {"spec": {"containers": [{"resources": {"limits": {"nvidia.com/gpu": 1}}}]}}}}`
	withoutGPUs  = `{"spec": {"template": {"spec": {"containers": [{}]}}}}`
	isNew        = `{"metadata": {"generation": 1}}`
	isEdited     = `{"metadata": {"generation": 2}}`
	withDeadline = `{"spec": {"activeDeadlineSeconds": 60}}`
	forKueue     = `{"metadata": {"labels": {"kueue.x-k8s.io/queue-name": "main"}}}`
	ofAnOperator = `{"metadata": {"ownerReferences": [{"kind": "JobSet", "controller": true}]}}`
	suspends     = `{"spec": {"suspend": true}}`
	resumes      = `{"spec": {"suspend": false}}`
	pauses       = `{"metadata": {"annotations": {"gpupool.dev/paused": "true"}}}`
	unpauses     = `{"metadata": {"annotations": {"gpupool.dev/paused": null}}}`
	dropsTheMark = `{"metadata": {"annotations": {"gpupool.dev/suspended": null}}}`
	dropsMarks   = `{"metadata": {"annotations": null, "labels": null}}`
	byApply      = `{"metadata": {"managedFields": [{"manager": "sync", "operation": "Apply",
		"fieldsV1": {"f:metadata": {"f:labels": {"f:kueue.x-k8s.io/queue-name": {}}}, "f:spec": {"f:suspend": {}, "f:template": {}}}}]}}`
	byPatch = `{"metadata": {"managedFields": [{"manager": "kubectl-create", "operation": "Update", "fieldsV1": {"f:spec": {"f:template": {}}}},
		{"manager": "kubectl-patch", "operation": "Update", "fieldsV1": {"f:spec": {"f:suspend": {}}}}]}}`
)

func merged(t *testing.T, job []byte, patches ...string) []byte {
	t.Helper()
	for _, p := range patches {
		var err error
		job, err = jsonpatch.MergePatch(job, []byte(p))
		kubetest.Must(t, err)
	}
	return job
}

func TestStateAfterAWrite(t *testing.T) {
	patchOf := func(c workload.Change) string { return string(c.Patch([]string{"spec", "suspend"})) }
	queued, preempted := patchOf(workload.Change{State: workload.JobQueued}), patchOf(workload.Change{State: workload.JobPreempted})
	admitted, paused := patchOf(workload.Change{State: workload.JobAdmitted}), patchOf(workload.Change{State: workload.JobPaused})
	stopped := patchOf(workload.StopAtLimit())
	type patches = []string
	for name, c := range map[string]struct {
		old, write patches // Without old, it is a creation.
		manager    string
		hasQuota   bool
		want       workload.JobState
		isOwned    bool // its suspend field, afterwards
		warning    string
	}{
		"new, and nothing harms it": {want: workload.JobAdmitted},
		"new with a deadline":       {write: patches{withDeadline, byApply}, want: workload.JobQueued},
		"new under a quota":         {hasQuota: true, want: workload.JobQueued},
		"new for Kueue":             {write: patches{forKueue, suspends, byApply}, want: workload.JobQueued},
		"new for Kueue, on CPUs":    {write: patches{forKueue, suspends, withoutGPUs, byApply}, want: workload.JobAdmitted},
		"new on CPUs":               {write: patches{withDeadline, withoutGPUs}, hasQuota: true, want: workload.JobAdmitted},
		"new, of an operator":       {write: patches{withDeadline, ofAnOperator}, want: workload.JobAdmitted},
		"new and suspended":         {write: patches{withDeadline, suspends, byApply}, want: workload.JobSuspended, isOwned: true},
		"new and paused":            {write: patches{pauses}, want: workload.JobPaused},
		"a copy of a queued Job":    {write: patches{queued}, want: workload.JobAdmitted},

		"queued, and synced":          {old: patches{queued}, write: patches{resumes, byApply}, manager: "sync", want: workload.JobQueued},
		"queued, and replaced":        {old: patches{queued}, write: patches{resumes, dropsMarks}, want: workload.JobQueued},
		"queued, and synced as true":  {old: patches{queued, forKueue}, write: patches{byApply}, manager: "sync", want: workload.JobQueued},
		"queued, and edited to true":  {old: patches{queued}, write: patches{byApply}, manager: "sync", want: workload.JobSuspended, isOwned: true},
		"queued, and patched to true": {old: patches{queued}, want: workload.JobQueued, warning: "gpupool.dev/paused=true"},
		"queued, and unmarked":        {old: patches{queued}, write: patches{dropsTheMark}, want: workload.JobSuspended},
		"for Kueue, and unmarked":     {old: patches{queued, forKueue, isNew}, write: patches{dropsTheMark}, want: workload.JobPaused},
		"queued, and paused":          {old: patches{queued}, write: patches{pauses}, want: workload.JobPaused},
		"queued, and placed":          {old: patches{queued, withDeadline}, write: patches{admitted}, manager: "gpupool", want: workload.JobAdmitted},
		"preempted, and synced":       {old: patches{preempted}, write: patches{resumes, byApply}, want: workload.JobPreempted},
		"preempted, and held again":   {old: patches{preempted, withDeadline}, write: patches{admitted}, manager: "gpupool", want: workload.JobQueued},

		"running, and synced as true":         {old: patches{forKueue}, write: patches{suspends, byApply}, want: workload.JobAdmitted, warning: "gpupool.dev/paused=true"},
		"running, and patched to true":        {old: patches{forKueue}, write: patches{suspends, byPatch}, want: workload.JobSuspended, isOwned: true},
		"running, and patched by its creator": {old: patches{forKueue}, write: patches{suspends, strings.Replace(byApply, "Apply", "Update", 1)}, want: workload.JobSuspended, isOwned: true},
		"running, and paused":                 {old: patches{}, write: patches{pauses}, want: workload.JobPaused},
		"suspended, and resumed":              {old: patches{suspends, withDeadline}, write: patches{resumes, byPatch}, want: workload.JobQueued},

		"paused, and synced":         {old: patches{paused, pauses}, write: patches{resumes, byApply}, want: workload.JobPaused, warning: "stays paused"},
		"paused, and patched":        {old: patches{paused, pauses}, write: patches{resumes, byPatch}, want: workload.JobPaused, warning: "stays paused"},
		"paused, and placed":         {old: patches{paused, pauses}, write: patches{admitted}, manager: "gpupool", want: workload.JobPaused},
		"paused no more":             {old: patches{paused, pauses}, write: patches{unpauses}, want: workload.JobAdmitted},
		"at its limit, and synced":   {old: patches{stopped}, write: patches{resumes, byApply}, want: workload.JobPaused, warning: "stays paused"},
		"at its limit, and patched":  {old: patches{stopped}, write: patches{resumes, byPatch}, want: workload.JobAdmitted, isOwned: true},
		"at its limit, and unpaused": {old: patches{stopped, withDeadline}, write: patches{unpauses}, want: workload.JobQueued},
	} {
		t.Run(name, func(t *testing.T) {
			request := &reviewRequest{Object: merged(t, []byte(gpuJob), c.old...)}
			if c.old != nil {
				request.OldObject = request.Object
			}
			request.Object, request.Options.FieldManager = merged(t, request.Object, c.write...), c.manager
			response, err := admitJob(request, c.hasQuota)
			kubetest.Must(t, err)
			changes, err := jsonpatch.DecodePatch(response.Patch)
			kubetest.Must(t, err)
			text, err := changes.Apply(request.Object)
			kubetest.Must(t, err)
			job, err := workload.Decode(text)
			kubetest.Must(t, err)

			unittest.Equal(t, "its state", job.JobState(), c.want)
			unittest.Equal(t, "it has the pause annotation", job.IsPaused(), c.want == workload.JobPaused)
			unittest.Equal(t, "somebody owns suspend", strings.Contains(string(text), "f:suspend"), c.isOwned)
			unittest.Equal(t, "there is a warning", len(response.Warnings) > 0, c.warning != "")
			unittest.Contains(t, "the warning", strings.Join(response.Warnings, ""), c.warning)
			if change, isNeeded := job.Repair(c.hasQuota); isNeeded {
				t.Errorf("the intake would change it again: %+v", change)
			}
		})
	}
}

func TestRepairOfWhatAdmissionHasMissed(t *testing.T) {
	field := []string{"spec", "suspend"}
	queued, stopped := string(workload.Change{State: workload.JobQueued}.Patch(field)), string(workload.StopAtLimit().Patch(field))
	for name, c := range map[string]struct {
		job  []string
		want workload.JobState
	}{
		"created for Kueue":        {[]string{forKueue, suspends, isNew}, workload.JobQueued},
		"for Kueue, and suspended": {[]string{forKueue, suspends, isEdited}, workload.JobSuspended},
		"for Kueue, and unmarked":  {[]string{forKueue, queued, isNew, dropsTheMark}, workload.JobPaused},
		"created suspended":        {[]string{suspends, isNew}, workload.JobSuspended},
		"paused while it ran":      {[]string{pauses}, workload.JobPaused},
		"paused in the queue":      {[]string{queued, pauses}, workload.JobPaused},
		"edited to true":           {[]string{queued, byApply}, workload.JobSuspended},
		"unpaused":                 {[]string{stopped, unpauses}, workload.JobAdmitted},
		"resumed after its limit":  {[]string{stopped, resumes}, workload.JobAdmitted},
	} {
		text := merged(t, []byte(gpuJob), c.job...)
		job, err := workload.Decode(text)
		kubetest.Must(t, err)
		if change, isNeeded := job.Repair(false); isNeeded {
			job, err = workload.Decode(merged(t, text, string(change.Patch(field))))
			kubetest.Must(t, err)
		}
		_, isNeeded := job.Repair(false)
		if job.JobState() != c.want || isNeeded {
			t.Errorf("%s: its state is %d, want %d; it needs another repair: %t", name, job.JobState(), c.want, isNeeded)
		}
	}
}
