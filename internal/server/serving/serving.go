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
	"reflect"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"github.com/gpupool/gpupool/client/apitype"
	"github.com/gpupool/gpupool/internal/models/catalog"
	"github.com/gpupool/gpupool/internal/models/control"
	"github.com/gpupool/gpupool/internal/models/endpoint"
	"github.com/gpupool/gpupool/internal/models/openai"
	"github.com/gpupool/gpupool/internal/models/resolve"
	"github.com/gpupool/gpupool/internal/models/schedule"
	"github.com/gpupool/gpupool/internal/server/audit"
	"github.com/gpupool/gpupool/internal/server/loop"
	"github.com/gpupool/gpupool/internal/server/modeladvice"
	"github.com/gpupool/gpupool/internal/server/modelhistory"
	"github.com/gpupool/gpupool/internal/server/tokentotals"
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
	RefusedModels map[string]error    // the file's other entries; see ConfigFile
	Remote        bool                // workers run on other machines, so this server cannot read their files
	HostMiB       int64               // see endpoint.Options
	NoPrewarm     bool                // only requests start engines
	NoRearrange   bool                // engines never move for short RAM or slow swaps
	FixedNodes    bool                // no autoscaler adds or removes nodes
	MediaHosts    []string            // see openai.Gateway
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

	server *resolve.Server // derived from the fields above
}

// Serving is a server's model gateway, with its model definitions and workers. Gateway handles the HTTP requests, and
// endpoint manages the workers and engines that answer them.
type Serving struct {
	Options
	choices  *choiceCounts
	Gateway  *openai.Gateway
	History  *modelhistory.History
	endpoint *endpoint.Endpoint
	pool     *workerPool
	store    *store
	resolver *resolver
	preparer *preparer
	reloader *reloader
	outcomes outcomes
	answers  lastAnswers
	ownUser  string        // the server's Unix user
	reread   sync.Map      // models whose files were read again after their download
	reload   chan struct{} // triggers syncEndpoint
	ready    chan struct{} // closed when Run has passed the models to the endpoint

	adviser       *modeladvice.Adviser
	memoryUpdates chan memoryUpdate
	announced     sync.Map // an announcedNeed for each pool

	loadedMu sync.Mutex
	loaded   []*resolve.Model // as last passed to the endpoint; nil before that
	others   []*resolve.Model // likewise; see withoutEngines
	skipped  map[string]error // the unusable models, which have been logged

	beforeHold atomic.Pointer[listing] // what is listed while changes are held; otherwise nil
}

// New returns a model gateway. Until Run is called, it only lists the models.
func New(o Options) *Serving {
	autoscaled := o.isAutoscaled()
	s := &Serving{
		Options:       o,
		choices:       &choiceCounts{},
		ownUser:       ownUser(),
		memoryUpdates: make(chan memoryUpdate, 256),
		reload:        make(chan struct{}, 1),
		ready:         make(chan struct{}),
	}
	s.pool = newPool(&s.Options)
	answers := &s.answers
	s.connectParts()
	s.History = modelhistory.New(o.Requests, s.sampleGPUs)
	s.History.Totals.AllTime = tokentotals.ReadAllTime(o.UsageFile, o.Log)
	s.History.Totals.TenantCreated = func(name string) time.Time { return o.Loop.Auth().Tenants[name].Created.Std() }
	s.endpoint = endpoint.New(endpoint.Options{
		Pool:            promptPool{s.pool, answers},
		Programs:        o.Programs,
		Scheduler:       schedule.New(schedule.Config{NoPrewarm: o.NoPrewarm, NoRearrange: o.NoRearrange, Autoscaled: autoscaled}),
		Log:             o.Log,
		HostMiBOverride: o.HostMiB,
		OnDownloaded:    s.onDownloaded,
		Sharing:         promptSharing{&sharing{Loop: o.Loop}, answers},
		Autoscaled:      autoscaled,
		Resizer:         workerResizer(o, &answers.journal),
		OnReport:        s.History.Observe,
		OnTransition:    s.recordTransition,
		OnTried:         s.queueOutcome,
		OnLearned:       s.queueLearned,
		ReadSecrets:     s.resolver.readSecrets,
	})
	s.adviser = &modeladvice.Adviser{Server: s.server, Loop: o.Loop, Endpoint: s.endpoint, History: s.History, SelectedHosts: s.selectedHosts}
	if o.Pods != nil {
		s.endpoint.Pinger = o.Pods.Pinger
	}
	s.Gateway = &openai.Gateway{Endpoint: s.endpoint, Limits: o.Limits, Recorder: o.Metrics, Account: s.recordRequest, Log: o.Log}
	s.Gateway.FindStored, s.Gateway.Refused = s.findStored, s.History.AddRefusal
	s.Gateway.Secret, s.Gateway.AddScope, s.Gateway.MediaHosts = s.store.keys.secret, s.addScope, o.MediaHosts
	s.Gateway.AddTemplate = s.addTemplate
	if o.UsageFile != "" {
		s.Gateway.Dir = filepath.Dir(o.UsageFile)
	}
	return s
}

// connectParts creates the parts of s, which share its options.
func (s *Serving) connectParts() {
	o, keys := &s.Options, newKeyCipher(s.Machine.DataDir, s.Log)
	semaphore := func() chan struct{} { return make(chan struct{}, maxPreparations) }
	s.store = &store{Options: o, keys: keys, logEnds: s.logEnds, onDelete: func(model string, tenants []string) {
		s.choices.forgetModel(model)
		s.Usage().ForgetModel(model)
		s.History.NoteRemoval(model, tenants)
	}}
	s.resolver = &resolver{
		Options: o, pool: s.pool, keys: keys, files: newFileReader(s.requestSync),
		pastRequests: func(model string) int64 { return s.Usage().Requests(model) },
		captureSlots: semaphore(),
		resolved:     map[cacheKey]*resolution{},
	}
	s.preparer = &preparer{
		Options: o, store: s.store, resolver: s.resolver, pool: s.pool, syncEndpoint: s.syncEndpoint, requestSync: s.requestSync,
		load: func(model string) {
			if m, err := s.find(model); err == nil {
				s.endpoint.Load(m)
			}
		},
		slots:   [2]chan struct{}{semaphore(), semaphore()},
		byModel: map[string]*preparation{},
	}
	s.store.onSave = s.preparer.keepFailure
	s.reloader = &reloader{Options: o, store: s.store, resolver: s.resolver, flushOutcomes: s.storeOutcomes, holdChanges: s.holdChanges}
	s.reloader.problems.Store(&map[string]*problem{})
}

// Configured returns the models of the configuration file, as last loaded.
func (s *Serving) Configured() ConfigFile { return s.reloader.configured() }

// Reload replaces the models of the configuration file. It fails only if they cannot be stored. A standby server keeps
// them for when it becomes the leader.
func (s *Serving) Reload(ctx context.Context, file ConfigFile) (changed, removed []string, err error) {
	return s.reloader.reload(ctx, file)
}

// Succeed continues the usage totals of this server's previous gateway, whose last requests may still be open. Call it
// before s is used.
func (s *Serving) Succeed(previous *Serving) {
	s.choices = previous.choices
	s.History.Totals.Succeed(previous.History.Totals)
}

// Run serves until ctx ends. Workers and their engines keep running afterwards.
func (s *Serving) Run(ctx context.Context) {
	if err := s.reloader.applyConfigured(ctx); err != nil && ctx.Err() == nil {
		s.Log.Error("the models of the configuration cannot be served", "err", err)
	}

	var wg sync.WaitGroup
	s.endpoint.Scheduler.RestoreDemands(s.History.Load(s.SavingsFile, s.Log))
	wg.Go(func() { s.endpoint.Run(ctx) })
	wg.Go(func() { s.History.Run(ctx, s.endpoint.Demands, s.Log) })
	s.resolver.awaitFiles(ctx, s.store.all())
	s.pool.resync()
	promptPool{s.pool, &s.answers}.refresh() // Without an answer, the endpoint would take its workers for gone.
	s.syncEndpoint()
	s.endpoint.AwaitWorkers()
	close(s.ready)

	wg.Go(func() { s.reloader.retryConfigured(ctx) })
	wg.Go(func() { s.publishDeclared(ctx) })
	wg.Go(func() { s.keepSpending(ctx) })
	wg.Go(func() { s.pool.followSelectors(ctx, s.endpoint, s.requestSync) })
	wg.Go(func() {
		for {
			select {
			case <-ctx.Done():
				return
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
				s.preparer.syncPreparations(ctx, &wg)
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

// Save stores the usage totals and the GPU hours.
func (s *Serving) Save() { s.History.Save(s.Log) }

// Close saves for the last time. Call it after the last request has ended.
func (s *Serving) Close() {
	s.Save()
	s.Gateway.Flush()
	s.Usage().Close()
}

// syncEndpoint passes the current models to the endpoint, if they have changed.
func (s *Serving) syncEndpoint() {
	s.loadedMu.Lock()
	defer s.loadedMu.Unlock()
	stored := s.store.all()
	all, unusable := s.resolver.resolveAll(stored)
	if s.Loop.Err() != nil { // A failed commit has emptied the state. Passing that on would stop all engines.
		return
	}

	for name, err := range unusable {
		if s.skipped[name] == nil {
			s.Log.Warn("a model cannot be served", "model", name, "err", err)
		}
	}
	s.skipped = unusable
	others := withoutEngines(stored)
	isSame := func(a, b *resolve.Model) bool { return reflect.DeepEqual(a.ModelSpec, b.ModelSpec) }
	if s.loaded != nil && slices.Equal(s.loaded, all) && slices.EqualFunc(s.others, others, isSame) {
		return
	}

	s.loaded, s.others = all, others
	s.resolver.prune(stored)
	s.endpoint.ReplaceModels(slices.Concat(all, others))
}

// holdChanges keeps changes of the store from the endpoint and from listings. publish passes them on in that order, so
// that whoever has seen a change can rely on it. The caller holds store.changeMu throughout.
func (s *Serving) holdChanges() (publish func()) {
	s.loadedMu.Lock()
	s.beforeHold.Store(&listing{s.store.all(), *s.reloader.problems.Load()})
	return func() {
		s.loadedMu.Unlock()
		if s.endpoint.Catalogue().IsLoaded() { // Run loads it first, once it knows the workers.
			s.syncEndpoint()
		}
		s.beforeHold.Store(nil)
	}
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
		s.store.amend(name, func(def *catalog.Model) bool { return def.Source == "" && def.ExpirePrepared() })
		if m := s.resolver.propose(nil, s.store.all()).models[name]; m != nil {
			if !s.resolver.files.refresh(readKey(&m.Stored, &m.Stored)) { // The read timed out, so the next call repeats it.
				s.reread.Delete(name)
			}
			s.requestSync()
		}
	}()
}

// EnsureTenant creates the tenant that owns the workers and their secrets, unless it exists.
func (s *Serving) EnsureTenant(ctx context.Context) error { return s.store.ensureTenant(ctx) }
