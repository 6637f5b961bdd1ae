package server

import (
	"cmp"
	"context"
	"os"
	"syscall"
	"time"

	"github.com/gpupool/gpupool/internal/core/engine"
	"github.com/gpupool/gpupool/internal/core/work"
	"github.com/gpupool/gpupool/internal/models/openai"
	"github.com/gpupool/gpupool/internal/server/api"
	"github.com/gpupool/gpupool/internal/server/backup"
	"github.com/gpupool/gpupool/internal/server/datadir"
	"github.com/gpupool/gpupool/internal/server/endhook"
	"github.com/gpupool/gpupool/internal/server/loop"
	"github.com/gpupool/gpupool/internal/server/serving"
)

// lead starts the backup socket and the leader's other services. They run until ctx ends.
func (s *Server) lead(ctx context.Context, l *loop.Loop) error {
	j := s.loopConfig.Journal
	if s.opts.Config.Journal.Shared() { // gpupool backup reads a shared journal directly.
		j = nil
	}
	models := s.modelGateway(l)
	models.History.Totals.Begin(s.term())
	go models.History.Totals.Run(ctx)
	flush := func() {
		models.Save()
		s.keyUse.Save()
	}
	if err := backup.Serve(ctx, s.opts.Config.Server.Data, j, flush); err != nil {
		s.opts.Log.Warn("gpupool backup will need this server stopped", "err", err)
	}
	return s.startServices(ctx, l)
}

// startServices applies the configuration to a running loop and starts the background services, before any request is
// served.
func (s *Server) startServices(ctx context.Context, l *loop.Loop) error {
	if err := s.configurePools(ctx, l); err != nil {
		return err
	}
	if err := ensureFirstTenant(ctx, l); err != nil {
		return err
	}
	awaitInventory(ctx, l)
	// As at a reload, the groups must be current before a tenant's own entry goes.
	s.refreshAllGroups(ctx, l)
	if err := s.configureTenants(ctx, l); err != nil { // Not fatal: keep the old quotas.
		s.opts.Log.Error("the tenants of the configuration file were not applied; they are tried again when it is reloaded", "err", err)
	}
	if err := s.access.MigrateSecrets(); err != nil { // They work without, and the next start tries again.
		s.opts.Log.Warn("cannot add checksums to the stored secrets", "err", err)
	}
	go s.modelGateway(l).Run(ctx)
	go s.sweepFiles(ctx, l)
	go endhook.Run(ctx, l, endhook.Policy(s.opts.Config.Tasks.Webhooks))
	if s.site.Adopter != nil {
		go s.site.Adopter.Intake(ctx, siteQueue{l, s.opts.Config, s.defaultPool(l)})
	}
	s.modelGateway(l).AwaitReady(ctx)
	s.publishAddress()
	return nil
}

// modelGateway returns the model gateway of a loop, creating it on first use. Only the leader runs it.
func (s *Server) modelGateway(l *loop.Loop) *serving.Serving {
	if models := s.serving.Load(); models != nil && models.Loop == l {
		return models
	}
	c := s.opts.Config
	hostMiB, err := work.ParseMiB(cmp.Or(os.Getenv("GPUPOOL_MODELS_HOST_MEMORY"), "0"))
	if err != nil {
		s.opts.Log.Warn("GPUPOOL_MODELS_HOST_MEMORY is ignored", "err", err)
	}
	options := serving.Options{
		Remote:        s.site.Adopter != nil, // Only Kubernetes has an Adopter, and its workers run on other machines.
		HostMiB:       hostMiB,
		NoPrewarm:     !c.PrewarmModels,
		NoRearrange:   !c.RearrangeModels,
		FixedNodes:    c.Kubernetes.MaxAutoscaleGPUs == 0,
		MediaHosts:    c.MediaHosts,
		Loop:          l,
		Programs:      s.site,
		WorkerCommand: s.opts.Worker,
		DefaultPool:   s.defaultPool(l),
		ConfigModels:  s.latestConfig().Models,
		RefusedModels: s.latestConfig().Refused.In("models"),
		Limits: &openai.Limits{
			MaxInFlight:     c.Limits.ModelRequests,
			TokensPerMinute: c.Limits.ModelTokensPerMinute,
			MaxOpen:         maxOpenRequests(),
			MaxBodyBytes:    512 << 20,
		},
		Metrics:         s.metrics,
		Log:             s.opts.Log,
		UsageFile:       c.DataPath(datadir.ModelUsage),
		SavingsFile:     c.DataPath("model-savings.json"),
		Requests:        s.requests,
		Machine:         s.machine(),
		CountTransition: s.metrics.CountTransition,
		PodTemplate:     s.site.PodTemplate,
		SharedHome:      c.Kubernetes.SharedHome,
	}
	options.Pods, _ = s.site.Adopter.(serving.Pods)
	options.Machine.URL = s.address().URL
	if len(options.WorkerCommand) > 0 {
		options.Machine.Executable = options.WorkerCommand[0]
	}
	previous := s.serving.Load()
	models := serving.New(options)
	if previous != nil {
		models.Succeed(previous)
	}
	s.serving.Store(models)
	return models
}

// maxOpenRequests bounds one key's model requests. Each takes about 50 KiB and a connection, and TCP connections may
// use half of the file descriptors. A tenant may have twice as many, which must leave some to the others.
func maxOpenRequests() int {
	var files syscall.Rlimit
	_ = syscall.Getrlimit(syscall.RLIMIT_NOFILE, &files) // It fails only for an unknown resource.
	return int(min(files.Cur/5, 20_000))
}

// publishAddress writes this server's address to the data directory, where local clients find it.
func (s *Server) publishAddress() {
	file, err := datadir.Advertise(s.opts.Config.Server.Data, s.address())
	if err != nil {
		s.opts.Log.Warn("cannot publish the server's address; local clients need --server", "err", err)
	}
	s.addressFile.Close() //nolint:errcheck // It is nil or superseded.
	s.addressFile = file
}

// ensureFirstTenant creates the default tenant in a new installation, so that the first command works without setup.
func ensureFirstTenant(ctx context.Context, l *loop.Loop) error {
	if submitted, _ := l.Counts(); submitted > 0 || len(l.Auth().Tenants) > 0 {
		return nil
	}
	_, err := l.Apply(ctx, engine.SetTenant{Tenant: work.Tenant{Name: api.DefaultTenant}})
	return err
}

// inventoryTimeout bounds the wait for the site's first inventory.
const inventoryTimeout = 5 * time.Second

// awaitInventory waits up to inventoryTimeout for the first host. Until then, admission cannot reject tasks that fit
// no host.
func awaitInventory(ctx context.Context, l *loop.Loop) {
	ctx, cancel := context.WithTimeout(ctx, inventoryTimeout)
	defer cancel()
	_ = l.Await(ctx, func(loop.Event) (bool, error) { // The server also starts without hosts.
		hosts, _ := l.Hosts(0, 1)
		return len(hosts) > 0, nil
	})
}

// term returns the number of this server's leadership of a shared journal, or 0.
func (s *Server) term() uint64 {
	if j, ok := s.loopConfig.Journal.(interface{ Term() uint64 }); ok {
		return j.Term()
	}
	return 0
}
