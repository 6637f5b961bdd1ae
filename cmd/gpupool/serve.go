package main

import (
	"bytes"
	"context"
	"fmt"
	"io"
	"log/slog"
	"os"
	"os/signal"
	"sync/atomic"
	"syscall"
	"time"

	"github.com/gpupool/gpupool/internal/cli/admin"
	"github.com/gpupool/gpupool/internal/fsutil"
	"github.com/gpupool/gpupool/internal/server"
	"github.com/gpupool/gpupool/internal/server/datadir"
	"github.com/gpupool/gpupool/internal/server/storage"
)

// serve runs the server until ctx ends. It opens the journal first, because the journal's lock ensures that no other
// server is using the data directory.
func serve(ctx context.Context, o admin.ServeOptions) error {
	level := slog.LevelInfo
	if o.Verbose {
		level = slog.LevelDebug
	}
	log, flushLog := newLog(o.Err, level)
	defer flushLog()
	hangups := make(chan os.Signal, 1) // A signal during start-up is handled afterwards.
	signal.Notify(hangups, syscall.SIGHUP)
	defer signal.Stop(hangups)
	firstContent, _ := os.ReadFile(o.ConfigFile) // The file may change while the server starts.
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
	machine := server.ThisMachine(&o.Config)
	j, err := storage.OpenJournal(ctx, o.Config, log)
	if err != nil {
		return err
	}
	defer j.Close()
	exe, err := os.Executable()
	if err != nil {
		return fmt.Errorf("cannot find gpupool's own executable, which it runs as shim and worker: %w", err)
	}
	var site server.Site
	var s *server.Server
	ready := func(url string) {
		running.Store(s)
		o.Ready(url, dataDir, site.Hardware)
		go reloadOnSignal(ctx, hangups, o, firstContent, s, log)
	}
	s, err = server.Listen(ctx, server.Options{
		Config:  o.Config,
		File:    o.File,
		Version: o.Version,
		Log:     log,
		Machine: machine,
		Ready:   ready,
		Worker:  []string{exe, workerCommand},

		Additional: isAdditionalReplica(),
	})
	if err != nil {
		return err
	}
	defer s.Close()
	sites := &siteOpener{config: o.Config, server: s, log: log}
	defer sites.close()
	if site, err = sites.open(ctx); err != nil {
		return err
	}
	return s.Serve(ctx, j, site)
}

// newLog returns the server's log. No request and no loop waits for a log whose disk or reader has stalled.
func newLog(to io.Writer, level slog.Level) (_ *slog.Logger, flush func()) {
	var lines fsutil.Queue
	queued := lines.Writer(to, func(bytes int) {
		slog.New(slog.NewTextHandler(to, nil)).Warn("this log has stalled, and lines are missing here", "bytes", bytes)
	})
	return slog.New(slog.NewTextHandler(queued, &slog.HandlerOptions{Level: level})), func() {
		ctx, cancel := context.WithTimeout(context.Background(), 5*time.Second)
		defer cancel()
		_ = lines.Flush(ctx) // A reader that is gone must not keep the server from exiting.
	}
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

// reloadOnSignal reloads the tenants and models of the configuration file at each signal, until ctx ends. In a pod no
// one can send a signal, so a server for Kubernetes also reloads when the file has changed.
func reloadOnSignal(ctx context.Context, signals <-chan os.Signal, o admin.ServeOptions, lastContent []byte, s *server.Server, log *slog.Logger) {
	var polls <-chan time.Time
	if o.Config.Kubernetes.Serve && o.ConfigFile != "" {
		polls = time.Tick(10 * time.Second)
	}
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
	s.Reload(ctx, o.Reload)
}
