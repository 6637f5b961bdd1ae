package commands

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"strconv"
	"strings"
	"time"

	"github.com/gpupool/gpupool/client"
	"github.com/gpupool/gpupool/client/apitype"
	"github.com/gpupool/gpupool/internal/slurm/console"
	"github.com/gpupool/gpupool/internal/slurm/gputype"
	"github.com/gpupool/gpupool/internal/slurm/job"
)

// jobUpdate is the arguments of scontrol update.
type jobUpdate struct {
	jobs      []string
	change    apitype.TaskChange
	extension time.Duration
	placement job.Options // the partition, GPUs and constraint, as sbatch takes them
}

func parseUpdate(args []string) (u jobUpdate, err error) {
	asOption := map[string]string{"partition": "partition", "gres": "gres", "trespernode": "gres", "features": "constraint"}
	for i := 0; i < len(args); i++ {
		key, value, _ := strings.Cut(args[i], "=")
		ok := true
		switch name := strings.ToLower(key); name {
		case "job", "jobid":
			if value == "" && i+1 < len(args) { // The ID is a separate word, as in "update job 7".
				i++
				value = args[i]
			}
			u.jobs = append(u.jobs, value)
		case "timelimit":
			u.change.MaxRuntime, u.extension, ok = parseNewLimit(value)
		case "timelimit+", "timelimit-": // TimeLimit+=30 means TimeLimit=+30.
			u.change.MaxRuntime, u.extension, ok = parseNewLimit(key[len(key)-1:] + value)
		case "timemin":
			u.change.MinRuntime, _, ok = parseNewLimit(value)
			ok = ok && u.change.MinRuntime != ""
		case "starttime":
			var at time.Time
			at, ok = parseTime(value, time.Now(), true /* future */)
			u.change.Begin = at.UTC().Format(time.RFC3339)
		case "qos":
			u.change.Priority = value
		case "nice":
			nice, err := strconv.Atoi(value)
			u.change.Priority = priorityOfNice(nice)
			ok = err == nil
		default:
			if asOption[name] == "" {
				return u, fmt.Errorf("update of %s is not supported: expected JobId with TimeLimit, TimeMin, StartTime, QOS, Nice, Partition, Gres or Features", key)
			}
			u.placement = append(u.placement, job.Option{Name: asOption[name], Value: value})
			ok = value != "" || name == "features"
		}
		if !ok {
			return u, fmt.Errorf("invalid value in %s", args[i])
		}
	}
	return u, nil
}

func (inv *invocation) update(ctx context.Context, args []string) error {
	u, err := parseUpdate(args)
	if err != nil {
		return err
	}
	var site apitype.SlurmSite
	if u.placement != nil {
		api, err := inv.Connect()
		if err == nil {
			site, err = api.SlurmSite(ctx)
		}
		if err != nil {
			return err
		}
	}
	return inv.changeJobs(ctx, u.jobs, func(api *client.Client, j record) (err error) {
		change := u.change
		if u.extension != 0 {
			if j.timeLimit() == 0 || j.timeLimit()+u.extension <= 0 {
				return errors.New("it has no time limit that can be changed by that much")
			}
			change.MaxRuntime = (j.timeLimit() + u.extension).String()
		}
		if u.placement != nil {
			if change.Partition, change.Kind, err = newPlacement(site, j, u.placement); err != nil {
				return err
			}
		}
		_, err = api.Change(ctx, j.ID, change)
		return err
	})
}

// newPlacement returns the partitions and the kinds that a job asks for after an update. As in Slurm, it keeps what the
// update does not name, and the server refuses the two if they contradict each other.
func newPlacement(site apitype.SlurmSite, j record, opts job.Options) (partition, kind string, err error) {
	if !j.pending() {
		return "", "", console.Failf("Job is no longer pending execution")
	}
	partition = opts.Get("partition")
	choices, _ := gputype.Choose(site, cmp.Or(partition, j.Labels[gputype.PartitionLabel]))
	pool := j.Pool
	for _, c := range choices {
		if opts.Has("partition") {
			pool = c.Pool
		} else if c.Pool == pool {
			partition = strings.Join(c.Names, ",")
		}
	}
	partition = cmp.Or(partition, pool)
	if opts.Last("gres", "constraint").Name == "" {
		return partition, j.Labels[gputype.KindLabel], nil
	}

	request, err := job.ParseResources(opts)
	switch {
	case err != nil:
		return "", "", err
	case opts.Has("gres") && (float64(request.GPUsPerNode) != j.GPUs || migProfile(request.GPUType) != ""):
		return "", "", fmt.Errorf("only the type of its whole GPUs can be changed, and it requests %g on each node: submit it again", j.GPUs)
	}
	kind, err = kindsOf(site, pool, request.GPUType, opts.Get("constraint"))
	return partition, kind, err
}

// kindsOf returns the GPU models of a pool that a type and a constraint allow, or "" if neither narrows them.
func kindsOf(site apitype.SlurmSite, pool, gpuType, constraint string) (string, error) {
	inPool := gputype.InPool(site, pool)
	s := &submission{site: site, nodeTypes: inPool}
	if alias, mapped := gputype.FindAlias(site.GPUTypes, gpuType); mapped && gpuType != "" {
		gpuType = alias.Model
	}
	if gpuType != "" && !s.filterByGPU(gpuType) {
		return "", fmt.Errorf("%spartition %s has no GPU of the type %s", console.ImpossibleRequest, pool, gpuType)
	}
	ignored, err := s.applyConstraint(constraintTerms(constraint), inPool)
	switch {
	case err != nil:
		return "", err
	case ignored != nil:
		return "", console.Failf("Invalid feature specification: no node has %s; sinfo -o %%f lists the features", ignored[0])
	case !s.filteredByGPU:
		return "", nil
	}
	return strings.Join(gputype.Models(s.nodeTypes), "|"), nil
}

// parseNewLimit parses the value of TimeLimit=. It returns an absolute limit in the API's format or, if text starts
// with + or -, the difference from the current limit.
func parseNewLimit(text string) (limit string, difference time.Duration, ok bool) {
	if job.HasAnyPrefix(text, "+", "-") {
		difference, ok = job.ParseTimeLimit(text[1:])
		if text[0] == '-' {
			difference = -difference
		}
		return "", difference, ok
	}
	d, ok := job.ParseTimeLimit(text)
	if d == 0 {
		return "none", 0, ok
	}
	return d.String(), 0, ok
}
