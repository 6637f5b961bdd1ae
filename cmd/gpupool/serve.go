package main

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"log/slog"
	"os"
	"os/signal"
	"strings"
	"sync"
	"sync/atomic"
	"syscall"
	"time"

	"k8s.io/klog/v2"

	"github.com/gpupool/gpupool/internal/cli/admin"
	"github.com/gpupool/gpupool/internal/server"
	"github.com/gpupool/gpupool/internal/server/access"
	"github.com/gpupool/gpupool/internal/server/config"
	"github.com/gpupool/gpupool/internal/server/datadir"
	modelserving "github.com/gpupool/gpupool/internal/server/serving"
	"github.com/gpupool/gpupool/internal/server/storage"
	"github.com/gpupool/gpupool/internal/site/driver"
	"github.com/gpupool/gpupool/internal/site/driver/nvidia"
	"github.com/gpupool/gpupool/internal/site/kubernetes"
	"github.com/gpupool/gpupool/internal/site/kubernetes/multicluster"
	"github.com/gpupool/gpupool/internal/site/kubernetes/webhook"
	"github.com/gpupool/gpupool/internal/site/local"
)

// serve runs the server until ctx ends. It opens the journal first, because the journal's lock ensures that no other
// server is using the data directory.
func serve(ctx context.Context, o admin.ServeOptions) error {
	level := slog.LevelInfo
	if o.Verbose {
		level = slog.LevelDebug
	}
	log := slog.New(slog.NewTextHandler(o.Err, &slog.HandlerOptions{Level: level}))
	hangups := make(chan os.Signal, 1) // A signal during start-up is handled afterwards.
	signal.Notify(hangups, syscall.SIGHUP)
	defer signal.Stop(hangups)
	var running atomic.Pointer[server.Server]
	ctx, cancel := afterDrain(ctx, &running)
	defer cancel()
	if err := configureReplica(&o.Config); err != nil {
		return err
	}
	dataDir := o.Config.Server.Data
	if err := datadir.Make(dataDir); err != nil {
		return err
	}
	j, err := storage.OpenJournal(ctx, o.Config, log)
	if err != nil {
		return err
	}
	defer j.Close()
	exe, err := os.Executable()
	if err != nil {
		return fmt.Errorf("cannot find gpupool's own executable, which it runs as shim and worker: %w", err)
	}
	// The site is the backend that runs tasks: this machine or a Kubernetes cluster. openSite fills it in.
	site := server.Site{WorkDirs: storage.WorkDirs(o.Config.Process.WorkDir, dataDir)}
	var s *server.Server
	ready := func(url string) {
		running.Store(s)
		o.Ready(url, dataDir, site.Hardware)
		go reloadOnSignal(ctx, hangups, o, s, log)
	}
	s, err = server.Listen(ctx, server.Options{
		Config:  o.Config,
		Version: o.Version,
		Log:     log,
		Ready:   ready,
		Worker:  []string{exe, workerCommand},
	})
	if err != nil {
		return err
	}
	defer s.Close()
	gpuDriver, taskRunner, err := openSite(ctx, o.Config, &site, log)
	if err != nil {
		return err
	}
	defer gpuDriver.Close()
	if o.Config.Kubernetes.Serve {
		hook, err := startWebhook(ctx, o.Config.Kubernetes, &site, log)
		if err != nil {
			return err
		}
		defer hook.Close()
	} else {
		taskRunner = s.WithWorkers(taskRunner) // Let it also start the model gateway's workers.
	}
	// Package local combines a driver and a runner into a site, also for Kubernetes.
	site.Site = local.New(s.InstrumentDriver(site.Name, gpuDriver), taskRunner, local.Options{
		PollInterval: time.Duration(o.Config.Elastic.ScanInterval),
		Log:          log,
	})
	return s.Serve(ctx, j, site)
}

// afterDrain returns a context that ends once stop has ended and the server, if it runs by then, has finished its
// model requests. A second signal cuts them short.
func afterDrain(stop context.Context, running *atomic.Pointer[server.Server]) (context.Context, context.CancelFunc) {
	ctx, cancel := context.WithCancel(context.WithoutCancel(stop))
	context.AfterFunc(stop, func() {
		defer cancel()
		if s := running.Load(); s != nil {
			untilSignal, release := signal.NotifyContext(ctx, os.Interrupt, syscall.SIGTERM)
			defer release()
			s.Drain(untilSignal)
		}
	})
	return ctx, cancel
}

// openSite opens the GPU driver and task runner of a Kubernetes cluster or of this machine, and describes that backend
// in site.
// The server calls site.Recover to load the backend's state before it becomes the leader.
func openSite(ctx context.Context, c config.Config, site *server.Site, log *slog.Logger) (gpuDriver driver.Driver, taskRunner local.Runner, err error) {
	if c.Kubernetes.Serve {
		cluster, err := openCluster(ctx, c, log)
		if err != nil {
			return nil, nil, err
		}
		site.Name = "kubernetes"
		site.Hardware = "the GPUs of the Kubernetes cluster at " + cluster.Address()
		site.Adopter = cluster // It queues the workloads that users create in the cluster.
		site.Recover = func() error { return cluster.StartInformers(ctx) }
		site.OnlyLeaderWatchesSite = true
		return cluster, cluster, nil // It is both the driver and the runner.
	}
	if site.Name, gpuDriver, site.Hardware, err = openDriver(ctx, c, log); err != nil {
		return nil, nil, err
	}
	if d, ok := gpuDriver.(*nvidia.Driver); ok && c.Journal.Shared() {
		site.Recover = d.Reload
	}
	if taskRunner, err = openRunner(ctx, c, log); err != nil {
		return nil, nil, errors.Join(err, gpuDriver.Close())
	}
	return gpuDriver, taskRunner, nil
}

// openCluster connects to a Kubernetes cluster. Its pods carry the name of this installation.
func openCluster(ctx context.Context, c config.Config, log *slog.Logger) (*kubernetes.Cluster, error) {
	klog.SetSlogLogger(log) // client-go's logger is global.
	id, err := datadir.Installation(c.Server.Data)
	if err != nil {
		return nil, err
	}
	k := c.Kubernetes
	o := kubernetes.Options{
		Kubeconfig:     k.Kubeconfig,
		Namespace:      k.Namespace,
		Image:          k.Image,
		MaxScaleUpGPUs: k.MaxAutoscaleGPUs,
		ExactDevices:   k.ExactDevices,
		Tolerate:       k.Tolerate,
		Installation:   strings.ToLower(id[:min(len(id), 8)]),
		Log:            log,
		OutputDir:      c.DataPath(datadir.Output),
		StartTimeout:   time.Duration(k.StartTimeout),
		Secrets:        access.Secrets(c).Env,
	}
	if o.Workers, err = podWorkers(k); err != nil {
		return nil, err
	}
	// Read lazily: the admin token does not exist yet.
	o.Workers.Secret = sync.OnceValue(func() []byte { return modelserving.EngineSecret(c.Server.Data, log) })
	if k.SharedHome {
		if o.SharedHome, err = sharedHome(c); err != nil {
			return nil, err
		}
	}
	for _, n := range k.Neighbours { // other clusters, to which queued jobs may overflow
		o.Neighbours = append(o.Neighbours, multicluster.Neighbour{
			Name:             n.Name,
			Kubeconfig:       n.Kubeconfig,
			SourceNamespaces: n.Namespaces,
			Lease:            time.Duration(n.Lease),
		})
	}
	return kubernetes.Open(ctx, o)
}

// startWebhook serves the admission webhook on every replica, and notifies it when this replica becomes the
// leader.
func startWebhook(ctx context.Context, k config.Kubernetes, site *server.Site, log *slog.Logger) (*webhook.Server, error) {
	hook, err := kubernetes.StartWebhook(ctx, k.Kubeconfig, webhook.Options{
		PodPort: os.Getenv("GPUPOOL_WEBHOOK_PORT"),
		Address: k.Webhook,
		Log:     log,
	})
	if err != nil {
		return nil, err
	}
	recoverSite := site.Recover
	site.Recover = func() error {
		hook.BecomeLeader(ctx)
		return recoverSite()
	}
	return hook, nil
}

// reloadOnSignal reloads the tenants and models of the configuration file at each signal, until ctx ends. In a pod no
// one can send a signal, so a server for Kubernetes also reloads when the file has changed.
func reloadOnSignal(ctx context.Context, signals <-chan os.Signal, o admin.ServeOptions, s *server.Server, log *slog.Logger) {
	var polls <-chan time.Time
	if o.Config.Kubernetes.Serve && o.ConfigFile != "" {
		polls = time.Tick(10 * time.Second)
	}
	lastContent, _ := os.ReadFile(o.ConfigFile)
	for {
		select {
		case <-ctx.Done():
			return
		case <-signals:
		case <-polls:
			content, err := os.ReadFile(o.ConfigFile)
			if err != nil || bytes.Equal(content, lastContent) {
				continue
			}
			lastContent = content
		}
		reload(ctx, o, s, log)
	}
}

func reload(ctx context.Context, o admin.ServeOptions, s *server.Server, log *slog.Logger) {
	if o.ConfigFile == "" {
		log.Warn("SIGHUP is ignored: the server was started without --config, so there is nothing to reload")
		return
	}
	cfg, err := o.Reload()
	if err == nil {
		err = s.Reload(ctx, cfg)
	}
	if err != nil {
		log.Error("the configuration was not reloaded, and the tenants and models are unchanged", "err", err)
	}
}
