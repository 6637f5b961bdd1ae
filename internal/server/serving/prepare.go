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
	"github.com/gpupool/gpupool/internal/models/engine"
	"github.com/gpupool/gpupool/internal/models/inspect"
	"github.com/gpupool/gpupool/internal/models/prepare"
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
	failure  string // of the last attempt
	failures int
	retryAt  time.Time
	load     bool // the model is loaded afterwards
}

// preparations holds them by model.
type preparations struct {
	sync.Mutex
	byModel map[string]*preparation
}

// update calls f under the lock. A changed definition cancels the preparation of the earlier one.
func (all *preparations) update(def *storedModel, f func(*preparation)) {
	all.Lock()
	defer all.Unlock()
	p, inputs := all.byModel[def.Name], def.inputs()+def.Revision
	if p == nil || p.inputs != inputs {
		all.drop(def.Name)
		p = &preparation{inputs: inputs}
		all.byModel[def.Name] = p
	}
	f(p)
}

func (all *preparations) drop(name string) {
	if p := all.byModel[name]; p != nil && p.cancel != nil {
		p.cancel()
	}
	delete(all.byModel, name)
}

// pendingLoads returns the models that will be loaded after their preparation.
func (all *preparations) pendingLoads() map[string]bool {
	all.Lock()
	defer all.Unlock()
	pending := map[string]bool{}
	for name, p := range all.byModel { // map order is irrelevant: a set
		pending[name] = p.load
	}
	return pending
}

// describe adds the state of a source's preparation to its model's status.
func (all *preparations) describe(def *storedModel, m *apitype.Model) {
	all.Lock()
	defer all.Unlock()
	if p := all.byModel[def.Name]; def.lacksCommand() || p != nil && def.Source != "" {
		p = cmp.Or(p, &preparation{})
		m.Reason, m.Loading = cmp.Or(p.failure, p.progress, preparing), m.Loading || p.load
		if m.Revision != nil && p.failure != "" {
			m.Revision.State, m.Revision.Failure = "failed", p.failure
		}
	}
}

// needsPreparation reports whether a model has no result that is up to date. m is what is served for it.
func (s *Serving) needsPreparation(def *storedModel, m *resolvedModel) bool {
	// Without a pod template there is no volume, so a pod could only find files in its image.
	source := m.options.Source
	if def.Source == "" && (!s.inPod(def) || source == "" || len(s.PodTemplate) == 0 && !filepath.IsAbs(source)) {
		return false
	}
	p := def.Prepared
	return !def.isPrepared() || p.Expired || p.Template != s.templateDigest() ||
		def.Source != "" && p.GPUMiB == 0 && s.pool.largestGPUMiB(def) > 0
}

func (s *Serving) inPod(def *storedModel) bool {
	return s.Pods != nil && (def.Image != "" || !s.SharedHome)
}

// syncPreparations starts those that are due, and cancels those of models that were removed.
func (s *Serving) syncPreparations(ctx context.Context, wg *sync.WaitGroup) {
	stored, all := s.storedModels(), &s.preparations
	models, needed := s.propose(nil, stored).models, map[string]bool{}
	for _, def := range stored {
		if m := models[def.Name]; m != nil && s.needsPreparation(&def, m) {
			needed[def.Name] = true
			all.update(&def, func(p *preparation) {
				if p.cancel == nil && !time.Now().Before(p.retryAt) {
					ctx, cancel := context.WithCancel(ctx)
					p.cancel = cancel
					wg.Go(func() { s.runPreparation(ctx, def, p) })
				}
			})
		}
	}
	all.Lock()
	defer all.Unlock()
	for name, p := range all.byModel { // map order is irrelevant: the iterations are independent
		if !needed[name] && (!p.load || models[name] == nil || p.cancel == nil) {
			all.drop(name)
		}
	}
}

// runPreparation makes one attempt. After a failure, the wait for the next doubles from 30 s to 16 minutes.
func (s *Serving) runPreparation(ctx context.Context, def storedModel, p *preparation) {
	all, slots := &s.preparations, s.preparationSlots[min(len(def.Source), 1)]
	slots <- struct{}{}
	result, err := s.prepare(ctx, def, func(line string) {
		all.Lock()
		defer all.Unlock()
		p.progress = preparing + ": " + line
	})
	<-slots
	if ctx.Err() != nil {
		return
	}
	if err == nil || def.Source == "" { // The engine itself may download the files, or say what is wrong with them.
		s.amend(def.Name, func(latest *storedModel) bool {
			latest.setPrepared(result)
			return latest.isPrepared()
		})
		s.syncEndpoint()
	}
	all.Lock()
	defer all.Unlock()
	pause := 30 * time.Second << min(p.failures, 5)
	if err != nil {
		s.Log.Info("cannot prepare a model's files", "model", def.Name, "err", err)
		p.failure, p.retryAt = "cannot prepare its files: "+err.Error(), time.Now().Add(pause)
		p.failures++
		time.AfterFunc(pause, s.requestSync)
	} else if m, _ := s.find(def.Name); p.load && m != nil {
		s.endpoint.Load(m)
	}
	p.cancel()
	p.cancel, p.load, p.progress = nil, false, ""
	s.requestSync()
}

// prepare reads or downloads a model's files. It returns a result even with an error.
func (s *Serving) prepare(ctx context.Context, def storedModel, progress func(string)) (*prepared, error) {
	p := &prepared{For: def.inputs(), Template: s.templateDigest(), GPUMiB: s.pool.largestGPUMiB(&def)}
	m, err := s.resolve(def, nil)
	secrets, secretErr := s.Machine.secretEnv(def.Secrets)
	if err := cmp.Or(ctx.Err(), err, secretErr); err != nil {
		return p, err
	}
	job, hosts := s.jobFor(def, m.Class.Pool, p.GPUMiB)
	q := inspect.Request{Dir: def.Dir, Env: slices.Concat(def.Env, secrets), Source: m.options.Source, Revision: m.options.Revision, Progress: progress}
	if def.Source != "" {
		q.Job = &job
	}
	if def.SourcePath != "" && !s.inPod(&def) {
		job.Programs = def.programs()
	}
	var files inspect.Files
	var host string
	if s.inPod(&def) {
		files, err = q.RunWith(func(input []byte, lastLine func(string)) (err error) {
			host, err = s.Pods.Inspect(ctx, def.Image, hosts, input, lastLine)
			return err
		})
	} else {
		q.User, q.Env = s.Machine.userOf(def.User), append(s.engineEnv(def), secrets...)
		files, err = s.prepareHere(ctx, q)
	}
	p.Files, p.Spec, p.Commit = files.Info, files.Job.Spec, files.Job.Commit
	if err == nil && host != "" && !s.Pods.IsShared(files.Path) {
		if p.Hosts = []string{host}; p.Commit != "" {
			p.Spec.Env = append(p.Spec.Env, p.fetchEnv())
		}
	}
	return p, err
}

// jobFor returns the job for a source, and the hosts on which its files are of most use.
func (s *Serving) jobFor(def storedModel, pool string, gpuMiB int64) (job prepare.Job, hosts []string) {
	job = prepare.Job{Spec: def.ModelSpec, GPUMiB: cmp.Or(gpuMiB, assumedGPUMiB)}
	if old := def.Prepared; old != nil && old.Spec.Source == def.Source {
		if hosts = slices.Clone(old.Hosts); !old.Expired && !slices.ContainsFunc(def.Command, isRevisionFlag) { // A new image or flag brings no new weights.
			job.Commit = old.Commit
		}
	}
	workers, _ := s.pool.Tasks()
	all, _ := s.Loop.Hosts(0, math.MaxInt32)
	selected := s.selectedHosts(work.Request{NodeSet: work.FormatSelector(def.NodeSelector)})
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

// programs returns the engines in a model's PATH or else the server's. Failing both, it keeps the one that it had.
func (def *definition) programs() map[string]string {
	found := engine.Installed(def.Env...)
	if p := def.Prepared; p != nil && len(p.Spec.Command) > 0 {
		found[p.Spec.Engine] = cmp.Or(found[p.Spec.Engine], p.Spec.Command[0])
	}
	return found
}

func isRevisionFlag(word string) bool { return strings.HasPrefix(word, "--revision") }

// prepareHere prepares a source in a child of the server, as the engine's user.
func (s *Serving) prepareHere(ctx context.Context, q inspect.Request) (files inspect.Files, err error) {
	if home, managed := s.Machine.home(q.User, false /* inContainer */); managed && q.Job.Spec.SourcePath == "" { // A download goes there.
		err = people.MakeHome(home, q.User)
	}
	inContainer := !s.Remote && cmp.Or(q.Job.Spec.Image, s.Machine.DefaultImage) != ""
	if inContainer {
		q.Job.UseImage()
	}
	if err == nil {
		files, err = q.Run(ctx, s.Machine.Executable)
	}
	if inContainer {
		prepare.Mount(&files.Job.Spec, files.Info)
	}
	return files, err
}
