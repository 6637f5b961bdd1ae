// Package serving runs the model endpoint on this server's pool. It stores and checks the model definitions,
// and provides the workers as tasks of their own tenant.
//
// Its cost grows with the models and the workers. While a worker idles and tasks are queued, it also scans
// those and the GPUs once a second.
package serving

import (
	"context"
	"log/slog"
	"path/filepath"
	"slices"
	"sync"
	"time"

	"github.com/gpupool/gpupool/client/apitype"
	"github.com/gpupool/gpupool/internal/models/endpoint"
	"github.com/gpupool/gpupool/internal/models/openai"
	"github.com/gpupool/gpupool/internal/models/schedule"
	"github.com/gpupool/gpupool/internal/server/audit"
	"github.com/gpupool/gpupool/internal/server/loop"
	"github.com/gpupool/gpupool/internal/server/modelhistory"
	"github.com/gpupool/gpupool/internal/site"
)

// Tenant owns the workers. Its quotas and secrets are those of the endpoint.
const Tenant = "models"

// owner prevents a Unix user named "models" from claiming the tenant.
const owner = "the endpoint for models"

// Options configure a Serving.
type Options struct {
	Loop      *loop.Loop
	Programs  site.Programs
	Worker    []string            // command of a worker
	Pool      string              // the default pool of models
	Fixed     []apitype.ModelSpec // from the configuration file
	Remote    bool                // workers run on other machines, so this server cannot read their files
	HostMiB   int64               // see endpoint.Options
	NoPrewarm bool                // only requests start engines
	Machine   Machine
	Limits    *openai.Limits
	Used      openai.Used // may be nil
	Usage     string      // file for the usage totals; "" means none
	Savings   string      // the same for GPU hours
	Requests  *audit.Log  // the request log; may be nil
	Log       *slog.Logger
}

// Serving is the endpoint of a server.
type Serving struct {
	Options
	Gateway   *openai.Gateway
	History   *modelhistory.History
	endpoint  *endpoint.Endpoint
	pool      *pool
	changing  sync.Mutex // guards Fixed, leads and changes of the stored models
	leads     bool       // Run has begun
	usage     *usage
	seal      keySeal
	ownUser   string // the server's Unix user
	catalogue catalogue
	files     *fileReader
	reread    sync.Map      // models whose files were read again after their download
	reload    chan struct{} // triggers load
	lessons   chan memoryUpdate

	loading sync.Mutex
	loaded  []*described     // as the endpoint has them; nil until it has any set
	skipped map[string]error // the unusable models, which have been logged
}

// New returns a model endpoint. Until Run is called, it only lists the models.
func New(o Options) *Serving {
	s := &Serving{Options: o, pool: newPool(o), usage: readUsage(o.Usage, o.Log), seal: openSeal(o.Machine.DataDir, o.Log),
		ownUser: ownUser(), reload: make(chan struct{}, 1), lessons: make(chan memoryUpdate, 256)}
	s.catalogue.described = map[string]*cached{}
	s.files = newFileReader(s.loadSoon)
	s.History = modelhistory.New(o.Requests, s.sampleGPUs)
	s.endpoint = endpoint.New(endpoint.Options{
		Pool:       s.pool,
		Programs:   o.Programs,
		Scheduler:  schedule.New(schedule.Config{NoPrewarm: o.NoPrewarm}),
		Log:        o.Log,
		HostMiB:    o.HostMiB,
		Downloaded: s.downloaded,
		Wanted:     s.pool.wanted,
		Reported:   s.History.Observe,
	})
	s.Gateway = &openai.Gateway{Endpoint: s.endpoint, Limits: o.Limits, Used: o.Used, Account: s.account, Log: o.Log}
	if o.Usage != "" {
		s.Gateway.Dir = filepath.Dir(o.Usage)
	}
	return s
}

// Run serves until ctx ends. Workers and their engines keep running afterwards.
func (s *Serving) Run(ctx context.Context) {
	if err := s.applyConfigured(ctx); err != nil && ctx.Err() == nil {
		s.Log.Error("the models of the configuration cannot be served", "err", err)
	}
	var all sync.WaitGroup
	all.Go(func() { s.endpoint.Run(ctx) })
	all.Go(func() { s.History.Run(ctx, s.Savings, s.Log) })
	s.awaitFiles(ctx)
	s.load()
	all.Go(func() { s.warnOfConfigured(ctx) })
	all.Go(func() {
		for {
			select {
			case <-ctx.Done():
				return
			case l := <-s.lessons:
				s.storeLesson(ctx, l)
			}
		}
	})
	all.Go(func() {
		for {
			select {
			case <-ctx.Done():
				return
			case <-s.reload:
				began := time.Now()
				s.load()
				time.Sleep(min(10*time.Since(began), 100*time.Millisecond)) // Debounce, because file reads finish in bursts.
			}
		}
	})
	s.pool.follow(ctx, s.loadSoon)
	all.Wait()
}

// awaitFiles gives the models' files a moment at start-up. Running engines may be replaced if their model
// is served without its size and its adapters' ranks.
func (s *Serving) awaitFiles(ctx context.Context) {
	ctx, cancel := context.WithTimeout(ctx, 2*time.Second)
	defer cancel()
	models, _ := s.describeAll(s.all())
	for _, d := range models {
		if d.reading != nil && !d.reading.wait(ctx) {
			return
		}
	}
}

// Close saves the usage totals and the GPU hours. Call it after the last request has ended.
func (s *Serving) Close() {
	s.History.Save(s.Log)
	s.usage.flush()
	s.usage.close()
}

// load passes the current models to the endpoint, if they have changed.
func (s *Serving) load() {
	s.loading.Lock()
	defer s.loading.Unlock()
	all, unusable := s.describeAll(s.all())
	if s.Loop.Err() != nil { // The state was discarded. Serving no models would stop their engines.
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
		served[d.filesKey] = true
	}
	s.files.keepOnly(func(name, key string) bool { return served[key] || unusable[name] != nil })
	models := make([]endpoint.Model, len(all))
	for i, d := range all {
		models[i] = d.Model
	}
	s.endpoint.Serve(models)
}

func (s *Serving) loadSoon() {
	select {
	case s.reload <- struct{}{}:
	default:
	}
}

// downloaded has a model's files read again, because its engine has fetched them by now.
func (s *Serving) downloaded(name string) {
	if _, again := s.reread.LoadOrStore(name, true); again {
		return
	}
	go func() {
		if d := s.propose(nil, s.all()).models[name]; d != nil && d.reading != nil {
			s.files.refresh(d.filesKey, d.reading)
			s.loadSoon()
		}
	}()
}
