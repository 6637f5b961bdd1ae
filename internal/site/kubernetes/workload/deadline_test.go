package workload

import (
	"testing"
	"time"
)

func TestDeadlinesOfJobSetsAndTrainJobs(t *testing.T) {
	job := func(spec string) owner { return owner{"batch/v1", "Job", `"spec": {` + spec + `}`} }
	jobSet := func(spec string) owner { return owner{"jobset.x-k8s.io/v1alpha2", "JobSet", `"spec": {` + spec + `}`} }
	trainJob := func(spec string) owner {
		return owner{"trainer.kubeflow.org/v1alpha1", "TrainJob", `"spec": {` + spec + `}`}
	}
	const none, minute, hour = "", `"activeDeadlineSeconds": 60`, `"activeDeadlineSeconds": 3600`
	for name, x := range map[string]struct {
		chain []owner
		want  int64
	}{
		"no deadline":               {[]owner{job(none), jobSet(none), trainJob(none)}, 0},
		"JobSet":                    {[]owner{job(none), jobSet(hour)}, 3600},
		"TrainJob":                  {[]owner{job(none), jobSet(none), trainJob(hour)}, 3600},
		"only the Job has one":      {[]owner{job(hour), jobSet(none), trainJob(none)}, 3600},
		"only the JobSet has one":   {[]owner{job(none), jobSet(hour), trainJob(none)}, 3600},
		"the Job's is shorter":      {[]owner{job(minute), jobSet(hour)}, 60},
		"the TrainJob's is shorter": {[]owner{job(hour), jobSet(hour), trainJob(minute)}, 60},
	} {
		t.Run(name, func(t *testing.T) {
			owners, pod := cluster(x.chain, nil)
			w, err := owners.WorkloadOf(t.Context(), pod, time.Time{})
			if err != nil {
				t.Fatal(err)
			}
			if w.DeadlineSeconds != x.want || !w.MayWaitSuspended {
				t.Errorf("DeadlineSeconds is %d and MayWaitSuspended is %t, want %d and true", w.DeadlineSeconds, w.MayWaitSuspended, x.want)
			}
		})
	}
}

func TestStateOfTrainJobs(t *testing.T) {
	for fields, want := range map[string]State{
		`"spec": {"activeDeadlineSeconds": 60}`:                              Active,
		`"spec": {"activeDeadlineSeconds": 60, "suspend": true}`:             Suspended,
		`"status": {"conditions": [{"type": "Complete", "status": "True"}]}`: Succeeded,
		`"status": {"conditions": [{"type": "Failed", "status": "True"}]}`:   Failed,
	} {
		owners, pod := cluster([]owner{{"trainer.kubeflow.org/v1alpha1", "TrainJob", fields}}, nil)
		if w, err := owners.WorkloadOf(t.Context(), pod, time.Time{}); err != nil || w.State != want {
			t.Errorf("with %s, the state is %d (error %v), want %d", fields, w.State, err, want)
		}
	}
}
