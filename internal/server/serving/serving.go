// Package serving connects the model gateway (package endpoint) to the scheduler. It stores and validates the model
// definitions, and submits the workers, which are the tasks that run inference engines, under a dedicated tenant.
//
// Its cost grows with the models and the workers. While a worker is idle and tasks are queued, it also scans the queue
// and the GPUs once a second.
package serving

import (
	"context"
	"log/slog"
	"path/filepath"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"github.com/gpupool/gpupool/client/apitype"
	"github.com/gpupool/gpupool/internal/models/control"
	"github.com/gpupool/gpupool/internal/models/endpoint"
	"github.com/gpupool/gpupool/internal/models/openai"
	"github.com/gpupool/gpupool/internal/models/schedule"
	"github.com/gpupool/gpupool/internal/server/audit"
	"github.com/gpupool/gpupool/internal/server/loop"
	"github.com/gpupool/gpupool/internal/server/modelhistory"
	"github.com/gpupool/gpupool/internal/site"
)

// WorkerTenant owns the workers. Its quotas and secrets are those of the endpoint.
const WorkerTenant = control.WorkerTenant

// tenantOwner prevents a Unix user named "models" from claiming the tenant.
const tenantOwner = "the endpoint for models"

// Options configure a Serving.
type Options struct {
	Loop          *loop.Loop
	Programs      site.Programs       // access to the workers' logs, input and ports
	WorkerCommand []string            // runs as each worker's task
	DefaultPool   string              // for models that name none
	ConfigModels  []apitype.ModelSpec // from the configuration file
	Remote        bool                // workers run on other machines, so this server cannot read their files
	HostMiB       int64               // see endpoint.Options
	NoPrewarm     bool                // only requests start engines
	FixedNodes    bool                // no autoscaler adds or removes nodes
	Machine       Machine
	Limits        *openai.Limits
	Metrics       openai.UsageRecorder // may be nil
	UsageFile     string               // stores the usage totals; "" means none
	SavingsFile   string               // stores the GPU hours; "" means none
	Requests      *audit.Log           // the request log; may be nil
	Log           *slog.Logger

	Pods            Pods                                          // nil unless Remote
	SharedHome      bool                                          // remote workers without an image see the same files as this server
	PodTemplate     []byte                                        // of remote workers
	CountTransition func(model string, t apitype.ModelTransition) // may be nil
}

// Serving is a server's model gateway, with its model definitions and workers. Gateway handles the HTTP requests, and
// endpoint manages the workers and engines that answer them.
type Serving struct {
	Options
	*usage
	Gateway       *openai.Gateway
	History       *modelhistory.History
	endpoint      *endpoint.Endpoint
	pool          *workerPool
	changeMu      sync.Mutex                          // guards changes of the stored models
	configMu      sync.Mutex                          // guards ConfigModels and isLeader, and is taken before changeMu
	problems      atomic.Pointer[map[string]*problem] // by configured model
	outcomes      outcomes
	captureSlots  chan struct{} // semaphore
	isLeader      bool          // Run has begun
	keys          keyCipher
	ownUser       string // the server's Unix user
	catalogue     catalogue
	files         *fileReader
	reread        sync.Map      // models whose files were read again after their download
	reload        chan struct{} // triggers syncEndpoint
	memoryUpdates chan memoryUpdate
	ready         chan struct{} // closed when Run has passed the models to the endpoint

	preparations     preparations
	preparationSlots [2]chan struct{} // semaphores for commands and for sources

	loadedMu sync.Mutex
	loaded   []*resolvedModel // as last passed to the endpoint; nil before that
	skipped  map[string]error // the unusable models, which have been logged
}

// New returns a model gateway. Until Run is called, it only lists the models.
func New(o Options) *Serving {
	autoscaled := o.isAutoscaled()
	s := &Serving{
		Options:       o,
		pool:          newPool(o),
		usage:         readUsage(o.UsageFile, o.Log),
		keys:          newKeyCipher(o.Machine.DataDir, o.Log),
		ownUser:       ownUser(),
		captureSlots:  make(chan struct{}, maxPreparations),
		reload:        make(chan struct{}, 1),
		memoryUpdates: make(chan memoryUpdate, 256),
		ready:         make(chan struct{}),
	}
	s.catalogue.resolved = map[string]*cacheEntry{}
	s.preparations.byModel = map[string]*preparation{}
	s.preparationSlots = [2]chan struct{}{make(chan struct{}, maxPreparations), make(chan struct{}, maxPreparations)}
	s.problems.Store(&map[string]*problem{})
	s.files = newFileReader(s.requestSync)
	s.History = modelhistory.New(o.Requests, s.sampleGPUs)
	s.endpoint = endpoint.New(endpoint.Options{
		Pool:            s.pool,
		Programs:        o.Programs,
		Scheduler:       schedule.New(schedule.Config{NoPrewarm: o.NoPrewarm, KeepWarm: !autoscaled}),
		Log:             o.Log,
		HostMiBOverride: o.HostMiB,
		OnDownloaded:    s.onDownloaded,
		Sharing:         &sharing{Loop: o.Loop},
		Autoscaled:      autoscaled,
		OnReport:        s.History.Observe,
		OnTransition:    s.recordTransition,
		OnTried:         s.queueOutcome,
	})
	if o.Pods != nil {
		s.endpoint.Pinger = o.Pods.Pinger
	}
	s.Gateway = &openai.Gateway{Endpoint: s.endpoint, Limits: o.Limits, Recorder: o.Metrics, Account: s.recordRequest, Log: o.Log}
	s.Gateway.FindStored = s.findStored
	if o.UsageFile != "" {
		s.Gateway.Dir = filepath.Dir(o.UsageFile)
	}
	return s
}

// Succeed continues the usage totals of this server's previous gateway, whose last requests may still be open. Call it
// before s is used.
func (s *Serving) Succeed(previous *Serving) {
	s.usage = previous.usage
	s.usage.refresh()
}

// Run serves until ctx ends. Workers and their engines keep running afterwards.
func (s *Serving) Run(ctx context.Context) {
	if err := s.applyConfigured(ctx); err != nil && ctx.Err() == nil {
		s.Log.Error("the models of the configuration cannot be served", "err", err)
	}

	var wg sync.WaitGroup
	s.endpoint.Scheduler.RestoreDemands(s.History.Load(s.SavingsFile, s.Log))
	wg.Go(func() { s.endpoint.Run(ctx) })
	wg.Go(func() { s.History.Run(ctx, s.endpoint.Demands, s.Log) })
	s.awaitFiles(ctx)
	s.pool.resync()
	s.syncEndpoint()
	s.endpoint.AwaitWorkers()
	close(s.ready)

	wg.Go(func() { s.retryConfigured(ctx) })
	wg.Go(func() { s.pool.followSelectors(ctx, s.endpoint, s.requestSync) })
	wg.Go(func() {
		for refresh := time.Tick(flushDelay); ; {
			select {
			case <-ctx.Done():
				return
			case <-refresh:
				s.usage.refresh()
			case update := <-s.memoryUpdates:
				s.storeLearned(update)
			}
		}
	})
	wg.Go(func() {
		for {
			select {
			case <-ctx.Done():
				return
			case <-s.reload:
				began := time.Now()
				s.syncEndpoint()
				s.syncPreparations(ctx, &wg)
				time.Sleep(min(10*time.Since(began), 100*time.Millisecond)) // Debounce, because file reads finish in bursts.
			}
		}
	})

	s.pool.watch(ctx, s.requestSync)
	wg.Wait()
}

// AwaitReady waits until Run has loaded the models, so that the first requests after a restart do not get a 503. It
// gives up after a few seconds, because the rest of the API must not depend on the models.
func (s *Serving) AwaitReady(ctx context.Context) {
	select {
	case <-s.ready:
	case <-ctx.Done():
	case <-time.After(5 * time.Second):
	}
}

// awaitFiles waits briefly at start-up for the models' file metadata. Serving a model before its size and its adapters'
// ranks are known could restart its running engines.
func (s *Serving) awaitFiles(ctx context.Context) {
	ctx, cancel := context.WithTimeout(ctx, 2*time.Second)
	defer cancel()
	models, _ := s.resolveAll(s.storedModels())
	for _, d := range models {
		// metadataRead is the background read of the model's files. It is nil if this server cannot read them.
		if d.metadataRead != nil && !d.metadataRead.wait(ctx) {
			return
		}
	}
}

// Save stores the usage totals and the GPU hours.
func (s *Serving) Save() {
	s.History.Save(s.Log)
	s.usage.flush()
}

// Close saves for the last time. Call it after the last request has ended.
func (s *Serving) Close() {
	s.Save()
	s.usage.close()
}

// syncEndpoint passes the current models to the endpoint, if they have changed.
func (s *Serving) syncEndpoint() {
	s.loadedMu.Lock()
	defer s.loadedMu.Unlock()
	all, unusable := s.resolveAll(s.storedModels())
	if s.Loop.Err() != nil { // A failed commit has emptied the state. Passing that on would stop all engines.
		return
	}

	for name, err := range unusable {
		if s.skipped[name] == nil {
			s.Log.Warn("a model cannot be served", "model", name, "err", err)
		}
	}
	s.skipped = unusable
	if s.loaded != nil && slices.Equal(s.loaded, all) {
		return
	}

	s.loaded = all
	s.catalogue.prune()
	served := make(map[string]bool, len(all))
	for _, d := range all {
		served[d.filesKey], served[d.previousFilesKey] = true, true
	}
	s.files.keepOnly(func(name, key string) bool { return served[key] || unusable[name] != nil })

	models := make([]endpoint.Model, len(all))
	for i, d := range all {
		models[i] = d.Model
	}
	s.endpoint.ReplaceModels(models)
}

func (s *Serving) requestSync() {
	select {
	case s.reload <- struct{}{}:
	default:
	}
}

// onDownloaded reads a model's file metadata again, once, after its engine has downloaded the files.
func (s *Serving) onDownloaded(name string) {
	if _, alreadyReread := s.reread.LoadOrStore(name, true); alreadyReread {
		return
	}
	go func() {
		s.amend(name, func(def *storedModel) bool { return def.Source == "" && def.expirePrepared() })
		// No change is proposed here: propose only serves to resolve the stored models and index them by name.
		if d := s.propose(nil, s.storedModels()).models[name]; d != nil && d.metadataRead != nil {
			s.files.refresh(d.filesKey, d.metadataRead)
			if s.files.current(d.filesKey) == d.metadataRead { // The read timed out, so the next call repeats it.
				s.reread.Delete(name)
			}
			s.requestSync()
		}
	}()
}
