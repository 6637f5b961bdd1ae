package commands

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"

	"github.com/gpupool/gpupool/client"
	"github.com/gpupool/gpupool/client/apitype"
	"github.com/gpupool/gpupool/internal/core/work"
	"github.com/gpupool/gpupool/internal/slurm/job"
)

const dependencyProblem = "Job dependency problem: "

func isDependencyRefusal(err error) bool {
	refused, ok := errors.AsType[*client.Error](err)
	return ok && refused.Field == work.FieldDependencies
}

// setDependencies translates --dependency into spec. It calls the API only for the types "singleton" and "after", and
// for references to array elements.
func (inv *invocation) setDependencies(ctx context.Context, api *client.Client, spec *apitype.TaskSpec, text string) error {
	if strings.Contains(text, "?") {
		return fmt.Errorf("%salternatives with ? are not supported: use afterany, and test the outcome in the script", dependencyProblem)
	}
	lists := map[string]*[]uint64{
		"afterok":    &spec.After,
		"afterany":   &spec.AfterAny,
		"afternotok": &spec.AfterFailure,
		"aftercorr":  &spec.AfterEach,
		"after":      &spec.AfterAny, // an approximation; see resolveDependency
	}
	var whole []uint64
	for _, item := range splitOutsideBrackets(text, ",") {
		kind, jobs, _ := strings.Cut(strings.ToLower(item), ":")
		switch {
		case kind == "singleton":
			if err := addSingletonDependencies(ctx, api, spec); err != nil {
				return err
			}
			continue
		case kind != "" && kind[0] >= '0' && kind[0] <= '9': // A job ID without a type means afterany.
			kind, jobs = "afterany", item
		}
		list, known := lists[kind]
		refs, err := parseJobRefs(splitOutsideBrackets(jobs, ":"))
		if !known || err != nil || len(refs) == 0 {
			return fmt.Errorf("%s%q is not singleton, or afterok, afternotok, afterany, aftercorr or after with :JOB[:JOB...]",
				dependencyProblem, item)
		}
		for _, ref := range refs {
			ids, err := inv.resolveDependency(ctx, api, spec, kind, ref)
			if err != nil {
				return err
			}
			*list = append(*list, ids...)
			if ref.indices == nil {
				whole = append(whole, ids...)
			}
		}
	}
	// An array and its first task have one ID. If both are named, the job waits for the whole array.
	spec.AfterSingle = slices.DeleteFunc(spec.AfterSingle, func(id uint64) bool { return slices.Contains(whole, id) })
	return nil
}

// resolveDependency returns the tasks that a job has to wait for because of one reference.
// ref.indices is nil if the reference is to a whole job or array, such as 7 rather than 7_3.
func (inv *invocation) resolveDependency(ctx context.Context, api *client.Client, spec *apitype.TaskSpec, kind string, ref jobRef) ([]uint64, error) {
	if ref.indices == nil && kind != "after" {
		return []uint64{ref.id}, nil
	}
	jobs, err := listJobs(ctx, api, client.TaskQuery{}, []jobRef{ref})
	if err != nil {
		return nil, err
	}
	if len(jobs) == 0 {
		return nil, fmt.Errorf("%sjob %s is not known", dependencyProblem, ref.text)
	}
	// gpupool can wait for a job's end, but not for its start. If the job has left the queue, the dependency is already
	// met. Otherwise it is treated as afterany.
	if kind == "after" {
		if !slices.ContainsFunc(jobs, record.pending) {
			return nil, nil
		}
		inv.Warnf("after:%s waits until that job has ended, not only until it has started", ref.text)
	}
	if ref.indices == nil {
		return []uint64{ref.id}, nil
	}
	var ids []uint64
	for _, j := range jobs {
		if j.ID == j.Array && j.Size > 1 { // An array has the ID of its first task.
			spec.AfterSingle = append(spec.AfterSingle, j.ID)
		}
		ids = append(ids, j.ID)
	}
	return ids, nil
}

// addSingletonDependencies implements singleton: the job waits for the user's unfinished jobs of the same name.
func addSingletonDependencies(ctx context.Context, api *client.Client, spec *apitype.TaskSpec) error {
	jobs, err := listJobs(ctx, api, client.TaskQuery{States: []string{activeStates}, Name: spec.Name}, nil)
	me := job.CurrentUser()
	for _, j := range jobs {
		if id := j.arrayJobID(); j.User == me && !slices.Contains(spec.AfterAny, id) {
			spec.AfterAny = append(spec.AfterAny, id)
		}
	}
	return err
}
