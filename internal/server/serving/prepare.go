package serving

import (
	"cmp"
	"context"
	"math"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"time"

	"github.com/gpupool/gpupool/client/apitype"
	"github.com/gpupool/gpupool/internal/core/work"
	"github.com/gpupool/gpupool/internal/models/catalog"
	"github.com/gpupool/gpupool/internal/models/engine"
	"github.com/gpupool/gpupool/internal/models/inspect"
	"github.com/gpupool/gpupool/internal/models/modelfile"
	"github.com/gpupool/gpupool/internal/models/phase"
	"github.com/gpupool/gpupool/internal/models/prepare"
	"github.com/gpupool/gpupool/internal/models/resolve"
	"github.com/gpupool/gpupool/internal/models/revision"
	"github.com/gpupool/gpupool/internal/site/people"
	"github.com/gpupool/gpupool/internal/site/runner"
)

// A model is prepared in the background, where its engines will run, and without a GPU. A source is downloaded and gets its
// command, for which the model waits. A user's own command in a pod only has its files read, and waits for nothing.

// Pods is what the gateway needs of a Kubernetes cluster, apart from the workers' tasks.
type Pods interface {
	// Inspect runs inspect.Main in a worker's pod without GPUs, if possible on one of the hosts. It passes on the last line
	// of its output whenever it looks, or else why it has not started.
	Inspect(ctx context.Context, image string, hosts []string, input []byte, lastLine func(string)) (host string, err error)
	// NodesWith lists the GPU nodes that have all of these labels, sorted.
	NodesWith(labels map[string]string) []string
	// IsShared reports whether workers on all nodes see the same files at a path.
	IsShared(path string) bool
	// IsUnreachable reports whether Kubernetes has lost contact with a node.
	IsUnreachable(host string) bool
	// Pinger is that of endpoint.Options.
	Pinger(id runner.ID) func(context.Context) error
	// IsCordoned reports whether a node is being emptied.
	IsCordoned(host string) bool
}

const (
	maxPreparations = 4 // at a time, of sources and of commands each
	preparing       = "preparing its files, which takes no GPU"

	// A source is sized for such hosts while its pool has none, and again once it has.
	assumedGPUMiB, assumedHostGPUs = 80 << 10, 8
)

// preparation is a model's preparation that is waiting, running or has failed.
type preparation struct {
	inputs   string
	cancel   context.CancelFunc // nil unless it is running
	progress string
	download *apitype.DownloadProgress
	failure  string // of the last attempt
	revision int    // that cannot run without it, or 0
	failures int
	retryAt  time.Time
	load     bool // the model is loaded afterwards
}

// preparer runs the models' preparations, and stores their results.
type preparer struct {
	*Options
	store        *store
	resolver     *resolver
	pool         *workerPool
	syncEndpoint func()
	requestSync  func()
	load         func(model string)
	slots        [2]chan struct{} // semaphores for commands and for sources

	mu      sync.Mutex
	byModel map[string]*preparation
}

// update calls f under the lock. A changed definition cancels the preparation of the earlier one.
func (pr *preparer) update(def *catalog.Model, f func(*preparation)) {
	pr.mu.Lock()
	defer pr.mu.Unlock()
	p, inputs := pr.byModel[def.Name], def.Inputs()+def.Revision
	if p == nil || p.inputs != inputs {
		pr.drop(def.Name)
		p = &preparation{inputs: inputs}
		pr.byModel[def.Name] = p
	}
	f(p)
}

func (pr *preparer) drop(name string) {
	if p := pr.byModel[name]; p != nil && p.cancel != nil {
		p.cancel()
	}
	delete(pr.byModel, name)
}

// pendingLoads returns the models that will be loaded after their preparation.
func (pr *preparer) pendingLoads() map[string]bool {
	pr.mu.Lock()
	defer pr.mu.Unlock()
	pending := map[string]bool{}
	for name, p := range pr.byModel { // map order is irrelevant: a set
		pending[name] = p.load
	}
	return pending
}

// describe adds the state of a source's preparation to its model's status.
func (pr *preparer) describe(def *catalog.Model, m *apitype.Model) {
	pr.mu.Lock()
	defer pr.mu.Unlock()
	if p := pr.byModel[def.Name]; def.LacksCommand() || p != nil && def.Source != "" {
		p = cmp.Or(p, &preparation{})
		m.Reason, m.Loading = cmp.Or(p.failure, p.progress, preparing), m.Loading || p.load
		m.Download, m.Failing = p.download, p.failure != "" && m.State != string(phase.Awake)
		if m.Stage = ""; p.failure == "" && m.State != string(phase.Awake) { // The revision before it may serve meanwhile.
			m.Stage = apitype.StagePreparing
		}
		if m.Revision != nil && p.failure != "" {
			m.Revision.State, m.Revision.Failure = "failed", p.failure
		}
	}
}

// outcome reports whether a model's files are still to be prepared, and why that has failed, if it has.
func (pr *preparer) outcome(def *catalog.Model) (isPending bool, failure string) {
	pr.mu.Lock()
	defer pr.mu.Unlock()
	if p := pr.byModel[def.Name]; p != nil && def.Source != "" {
		return true, p.failure
	}
	return def.LacksCommand(), ""
}

// keepFailure writes a failed preparation into the history, once a later revision has ended its retries.
func (pr *preparer) keepFailure(def *catalog.Model) {
	pr.mu.Lock()
	defer pr.mu.Unlock()
	if p := pr.byModel[def.Name]; p != nil && p.failure != "" && p.revision < def.History.Latest().Number {
		def.History, _ = def.History.Mark(p.revision, revision.Failed, p.failure)
	}
}

// needsPreparation reports whether a model has no result that is up to date. m is what is served for it.
func (pr *preparer) needsPreparation(def *catalog.Model, m *resolve.Model) bool {
	// Without a pod template there is no volume, so a pod could only find files in its image.
	source := m.Options.Source
	if def.Source == "" && (!pr.inPod(def) || source == "" || len(pr.PodTemplate) == 0 && !filepath.IsAbs(source)) {
		return false
	}
	p := def.Prepared
	return !def.IsPrepared() || p.Expired || p.Template != pr.server.PodTemplateDigest ||
		def.Source != "" && pr.isSizedForOtherGPUs(def, m.Scheduling.Workers.Pool)
}

// isSizedForOtherGPUs reports whether a source's command was chosen for GPUs that its pool no longer has. The nodes of a
// cluster come and go, so there only the first GPU counts.
func (pr *preparer) isSizedForOtherGPUs(def *catalog.Model, pool string) bool {
	p := def.Prepared
	if pr.Remote && p.GPUMiB != 0 {
		return false
	}
	mib := pr.pool.largestGPUMiB(def)
	return mib > 0 && (mib != p.GPUMiB || p.HostGPUs != 0 && p.HostGPUs != pr.Loop.WorkingHostGPUs(pool))
}

func (pr *preparer) inPod(def *catalog.Model) bool {
	return pr.Pods != nil && (def.Image != "" || !pr.SharedHome)
}

// syncPreparations starts those that are due, and cancels those of models that were removed.
func (pr *preparer) syncPreparations(ctx context.Context, wg *sync.WaitGroup) {
	stored := pr.store.all()
	models, needed := pr.resolver.propose(nil, stored).models, map[string]bool{}
	for _, def := range stored {
		if m := models[def.Name]; m != nil && pr.needsPreparation(&def, m) {
			needed[def.Name] = true
			pr.update(&def, func(p *preparation) {
				if p.cancel == nil && !time.Now().Before(p.retryAt) {
					ctx, cancel := context.WithCancel(ctx)
					p.cancel = cancel
					wg.Go(func() { pr.runPreparation(ctx, def, p) })
				}
			})
		}
	}
	pr.mu.Lock()
	defer pr.mu.Unlock()
	for name, p := range pr.byModel { // map order is irrelevant: the iterations are independent
		if !needed[name] && (!p.load || models[name] == nil || p.cancel == nil) {
			pr.drop(name)
		}
	}
}

// watchPaths calls onHung from time to time while a path of a model does not respond, until ctx ends.
func (pr *preparer) watchPaths(ctx context.Context, def catalog.Model, onHung func(path string)) {
	for ticks := time.Tick(hungAfter); ; {
		select {
		case <-ctx.Done():
			return
		case <-ticks:
			if path := pr.resolver.hungPath(def); path != "" && ctx.Err() == nil {
				onHung(path)
			}
		}
	}
}

// runPreparation makes one attempt. After a failure, the wait for the next doubles from 30 s to 16 minutes.
func (pr *preparer) runPreparation(ctx context.Context, def catalog.Model, p *preparation) {
	slots := pr.slots[min(len(def.Source), 1)]
	slots <- struct{}{}
	release := sync.OnceFunc(func() { <-slots })
	progress := func(line string) {
		pr.mu.Lock()
		defer pr.mu.Unlock()
		if p.cancel != nil {
			p.progress, p.download = preparing+": "+line, prepare.ParseProgress(line)
		}
	}
	running, end := context.WithCancel(ctx)
	go pr.watchPaths(running, def, func(path string) {
		release() // Other models' preparations must not wait for this one's disk.
		progress(engine.DescribeWait(path))
	})
	result, err := pr.prepare(ctx, def, progress)
	end()
	release()
	if err == nil {
		err = cmp.Or(checkDownloadedTemplate(&def, result), checkDownloadedPooling(&def, result), pr.checkPreparedFit(def, result))
	}
	if ctx.Err() != nil {
		return
	}
	if err == nil || def.Source == "" { // The engine itself may download the files, or say what is wrong with them.
		pr.store.amend(def.Name, func(latest *catalog.Model) bool {
			latest.SetPrepared(now(), result)
			return latest.IsPrepared()
		})
		pr.syncEndpoint()
	}
	pr.mu.Lock()
	defer pr.mu.Unlock()
	pause := 30 * time.Second << min(p.failures, 5)
	if err != nil {
		pr.Log.Info("cannot prepare a model's files", "model", def.Name, "err", err)
		p.failure, p.retryAt = "cannot prepare its files: "+err.Error(), time.Now().Add(pause)
		p.failures++
		if def.LacksCommand() {
			p.revision = def.History.Latest().Number
		}
		time.AfterFunc(pause, pr.requestSync)
	} else if p.load {
		pr.load(def.Name)
	}
	p.cancel()
	p.cancel, p.load, p.progress, p.download = nil, false, "", nil
	pr.requestSync()
}

// prepare reads or downloads a model's files. It returns a result even with an error.
func (pr *preparer) prepare(ctx context.Context, def catalog.Model, progress func(string)) (*catalog.Prepared, error) {
	p := &catalog.Prepared{For: def.Inputs(), Template: pr.server.PodTemplateDigest, GPUMiB: pr.pool.largestGPUMiB(&def)}
	files, host, err := pr.inspect(ctx, def, p, progress, false /* dryRun */)
	p.Files, p.Spec, p.Commit = files.Info, files.Job.Spec, files.Job.Commit
	p.ParserNote = files.Job.ParserNote
	if err == nil && host != "" && !pr.Pods.IsShared(files.Path) {
		if p.Hosts = []string{host}; p.Commit != "" {
			p.Spec.Env = append(p.Spec.Env, fetchEnv(p))
		}
	}
	return p, err
}

// inspect runs a preparation for the GPUs of p.GPUMiB, and sets p.HostGPUs. host is where its pod ran, if it needed one.
func (pr *preparer) inspect(ctx context.Context, def catalog.Model, p *catalog.Prepared, progress func(string), dryRun bool,
) (files inspect.Files, host string, _ error) {
	m, err := pr.resolver.resolveWith(def, modelfile.Info{}) // Only its command matters here.
	secrets, secretErr := pr.Machine.secretEnv(def.Secrets)
	if err := cmp.Or(ctx.Err(), err, secretErr); err != nil {
		return files, "", err
	}
	job, hosts := pr.jobFor(def, m.Scheduling.Workers.Pool, p.GPUMiB)
	job.DryRun = dryRun
	if p.HostGPUs = pr.Loop.WorkingHostGPUs(m.Scheduling.Workers.Pool); p.HostGPUs > 0 && !pr.Remote {
		job.HostGPUs = min(job.HostGPUs, p.HostGPUs)
	}
	q := inspect.Request{Dir: def.Dir, Env: slices.Concat(def.Env, secrets), Source: m.Options.Source, Revision: m.Options.Revision, Progress: progress}
	if def.Source != "" {
		q.Job = &job
	}
	if def.SourcePath != "" && !pr.inPod(&def) {
		job.Programs = installedEngines(&def.Definition)
	}
	if pr.inPod(&def) {
		files, err = q.RunWith(func(input []byte, lastLine func(string)) (err error) {
			host, err = pr.Pods.Inspect(ctx, def.Image, hosts, input, lastLine)
			return err
		})
	} else {
		q.User, q.Env = pr.Machine.userOf(def.User), append(pr.engineEnv(def), secrets...)
		files, err = pr.prepareHere(ctx, q)
	}
	return files, host, err
}

// jobFor returns the job for a source, and the hosts on which its files are of most use.
func (pr *preparer) jobFor(def catalog.Model, pool string, gpuMiB int64) (job prepare.Job, hosts []string) {
	job = prepare.Job{Spec: def.ModelSpec, GPUMiB: cmp.Or(gpuMiB, assumedGPUMiB), MayGrow: pr.isAutoscaled()}
	if old := def.Prepared; old != nil && old.Spec.Source == def.Source {
		if hosts = slices.Clone(old.Hosts); !old.Expired && !slices.ContainsFunc(def.Command, isRevisionFlag) { // A new image or flag brings no new weights.
			job.Commit = old.Commit
		}
	}
	workers, _ := pr.pool.Tasks()
	all, _ := pr.Loop.Hosts(0, math.MaxInt32)
	selected := pr.selectedHosts(work.Request{NodeSet: work.FormatSelector(def.NodeSelector)})
	var others []string
	for _, h := range all {
		if h.Pool == pool && len(h.GPUs) > 0 && gpuMiB > 0 && (selected == nil || slices.Contains(selected, h.Name)) {
			job.HostGPUs, others = max(job.HostGPUs, len(h.GPUs)), append(others, h.Name)
		}
	}
	for _, w := range workers {
		if slices.Contains(others, w.Host) {
			hosts = append(hosts, w.Host)
		}
	}
	job.HostGPUs = cmp.Or(job.HostGPUs, assumedHostGPUs)
	return job, append(hosts, others...)
}

// installedEngines returns the engines in a model's PATH or else the server'pr. Failing both, it keeps the one that it had.
func installedEngines(def *catalog.Definition) map[string]string {
	found := engine.Installed(def.Env...)
	if p := def.Prepared; p != nil && len(p.Spec.Command) > 0 {
		found[p.Spec.Engine] = cmp.Or(found[p.Spec.Engine], p.Spec.Command[0])
	}
	return found
}

func isRevisionFlag(word string) bool { return strings.HasPrefix(word, "--revision") }

// prepareHere prepares a source in a child of the server, as the engine's user.
func (pr *preparer) prepareHere(ctx context.Context, q inspect.Request) (files inspect.Files, err error) {
	if home, managed := pr.Machine.home(q.User, false /* inContainer */); managed && q.Job.Spec.SourcePath == "" { // A download goes there.
		err = people.MakeHome(home, q.User)
	}
	inContainer := !pr.Remote && cmp.Or(q.Job.Spec.Image, pr.Machine.DefaultImage) != ""
	if inContainer {
		q.Job.UseImage()
	}
	if err == nil {
		files, err = q.Run(ctx, pr.Machine.Executable)
	}
	if inContainer {
		prepare.Mount(&files.Job.Spec, files.Info)
	}
	return files, err
}
