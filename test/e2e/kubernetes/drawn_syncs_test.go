package kubernetes

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"math/rand/v2"
	"net/http"
	"slices"
	"strings"
	"syscall"
	"time"

	"github.com/gpupool/gpupool/test/harness"
)

// This file draws second applies of Jobs' manifests, and outages of the server. An apply that harms a Job shows as a pod that was
// killed, a Job that waits unsuspended, or one that stays behind.

// drawSyncs has a stream of its own, so that the rest of a seed's case stays as it was.
func (c *drawnCase) drawSyncs() {
	r := rand.New(rand.NewPCG(uint64(c.Seed), 2))
	c.Outage = oneOf(r, 0, 0, 1, 2, 3)
	for i := range c.Workloads {
		if w := &c.Workloads[i]; w.isJob() {
			w.Manifest, w.Sync = oneOf(r, "nothing", "false", "kueue"), oneOf(r, "", "apply", "forced")
		}
	}
}

// manifestOf returns a Job as its user keeps it. Without gpupool or Kueue, nobody would resume a suspended one.
func (s *side) manifestOf(w drawnWorkload, job object) object {
	metadata, spec := job["metadata"].(object), job["spec"].(object) //nolint:forcetypeassert // objects made them.
	switch {
	case w.Manifest == "false":
		spec["suspend"] = false
	case w.Manifest == "kueue" && strings.HasPrefix(s.name, "managed"):
		labels := maps.Clone(metadata["labels"].(object)) //nolint:forcetypeassert // likewise
		labels["kueue.x-k8s.io/queue-name"] = "main"
		metadata["labels"], spec["suspend"] = labels, true
	}
	return job
}

func (r *drawnRun) createWorkload(s *side, w drawnWorkload) {
	for _, x := range w.objects(s.name, s.pool()) {
		if x["kind"] == "Job" && w.Sync != "" {
			harness.Must(r.T, r.applyJob(s, w, x))
			continue
		}
		if x["kind"] == "Job" {
			x = s.manifestOf(w, x)
		}
		if err := r.createOnce(x); x["kind"] != "Pod" { // A ResourceQuota or an outage may refuse a bare pod.
			harness.Must(r.T, err)
		}
	}
}

// createOnce does not wait for a webhook that is down, as Create would.
func (r *drawnRun) createOnce(x object) error {
	ctx, cancel := context.WithTimeout(r.ctx, map[bool]time.Duration{true: time.Second, false: time.Minute}[r.pool == nil && x["kind"] == "Pod"])
	defer cancel()
	return r.Create(ctx, x)
}

// applyJob does not wait for a webhook that is down, as Call would. It does wait for an answer.
func (r *drawnRun) applyJob(s *side, w drawnWorkload, job object) error {
	path := fmt.Sprintf("/apis/batch/v1/namespaces/%s/jobs/%s?fieldManager=gitops&force=%t", s.name+w.Tenant, w.Name, w.Sync == "forced")
	for manifest := s.manifestOf(w, job); ; {
		ctx, cancel := context.WithTimeout(r.ctx, map[bool]time.Duration{true: 3 * time.Second, false: time.Minute}[r.pool == nil])
		_, err := r.Call(ctx, http.MethodPatch, path, manifest)
		cancel()
		if !errors.Is(err, context.DeadlineExceeded) || r.pool != nil || r.ctx.Err() != nil || strings.Contains(err.Error(), "webhook") {
			return err
		}
	}
}

// syncJobs applies the unchanged manifests again. Only the webhook for an outage may refuse that.
func (r *drawnRun) syncJobs(isDown bool) {
	r.each(func(s *side) {
		for _, w := range s.Workloads[:s.created] {
			if w.Sync == "" {
				continue
			}
			objects := w.objects(s.name, s.pool())
			if err := r.applyJob(s, w, objects[len(objects)-1]); err != nil && (!isDown || !strings.Contains(err.Error(), "sync-while-down.gpupool.dev")) {
				r.T.Errorf("the second apply of %s has failed, in %+v: %v", w.Name, s.drawnCase, err)
			}
		}
	})
}

// duringOutageBefore calls do while the server is down, if one of the cases has drawn that for a workload.
func (r *drawnRun) duringOutageBefore(workload int, do func(isDown bool)) {
	if workload == 0 || !slices.ContainsFunc(r.pairs, func(pair [2]*side) bool { return pair[0].Outage == workload }) {
		do(false)
		return
	}
	r.T.Log("the server is down during workload", workload)
	r.StopWith(syscall.SIGKILL)
	r.pool = nil
	do(true)
	r.observe(4 * time.Second)
	r.Start()
	r.pool = r.Ready(r.ctx)
	r.awaitGate(r.pairs[0][1].name)
}
