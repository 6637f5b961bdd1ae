package serving

import (
	"cmp"
	"context"
	"time"

	"github.com/gpupool/gpupool/internal/models/catalog"
	"github.com/gpupool/gpupool/internal/models/hub"
)

// A model that can never fit is refused as soon as its size is known: from its files at an add or a set, from the hub's list
// of them, or after their download.

// hubTimeout limits the wait of an add or a set for the hub's list of files.
const hubTimeout = 10 * time.Second

// checkHubFit refuses a source on the hub that is too large, before its download. Any other problem may pass, and is left
// to the preparation, which is tried again. So is a new source in a pod, which may take minutes to start.
func (pr *preparer) checkHubFit(ctx context.Context, def catalog.Model) error {
	p := &catalog.Prepared{For: def.Inputs(), GPUMiB: pr.pool.largestGPUMiB(&def)}
	if _, onHub := hub.ParseSource(def.Source, def.Env); !onHub || !def.LacksCommand() || pr.isAutoscaled() || p.GPUMiB == 0 {
		return nil
	}
	if old := catalog.Find(pr.store.all(), def.Name); old != nil && old.Inputs() == p.For { // A script may apply it again and again.
		return nil
	}
	job, _ := pr.jobFor(def, pr.Loop.PoolOrFirst(cmp.Or(def.Pool, pr.DefaultPool)), p.GPUMiB)
	if job.Commit != "" { // A new flag or size keeps the files, and needs no hub.
		p.Files, job.Spec.Engine = def.Prepared.Files, cmp.Or(def.Engine, def.Prepared.Spec.Engine)
	} else if !pr.inPod(&def) {
		ctx, cancel := context.WithTimeout(ctx, hubTimeout)
		defer cancel()
		listed, _, _ := pr.inspect(ctx, def, p, nil, true /* dryRun */)
		p.Files, job.Spec.Engine = listed.Info, listed.Job.Spec.Engine
	}
	if p.Files.WeightsMiB == 0 || job.SetTrialCommand(p.Files) != nil {
		return nil // The preparation reports any problem.
	}
	p.Spec = job.Spec
	return pr.checkPreparedFit(def, p)
}

// checkPreparedFit fails the first preparation of a definition that can never fit, so that the revision before it serves on.
func (pr *preparer) checkPreparedFit(def catalog.Model, p *catalog.Prepared) error {
	if !def.LacksCommand() || pr.isAutoscaled() {
		return nil
	}
	def.Prepared, def.History = p, nil
	m, err := pr.resolver.resolveWith(def, p.Files)
	if err != nil {
		return nil //nolint:nilerr // The model's status reports that.
	}
	if def.FromConfig {
		return m.NeverStarts(pr.server)
	}
	return m.NeverFits(pr.server)
}
