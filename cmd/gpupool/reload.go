package main

import (
	"bytes"
	"context"
	"log/slog"
	"os"
	"time"

	"github.com/gpupool/gpupool/internal/cli/admin"
	"github.com/gpupool/gpupool/internal/server"
)

// reloadOnSignal reloads the tenants and models of the configuration file at each signal, until ctx ends. In a pod no one
// can send a signal, so a server for Kubernetes also reloads when the file has changed.
func reloadOnSignal(ctx context.Context, signals <-chan os.Signal, o admin.ServeOptions, s *server.Server, log *slog.Logger) {
	var polls <-chan time.Time
	if o.Config.Kubernetes.Serve && o.ConfigFile != "" {
		polls = time.Tick(10 * time.Second)
	}
	last, _ := os.ReadFile(o.ConfigFile)
	for {
		select {
		case <-ctx.Done():
			return
		case <-signals:
		case <-polls:
			now, err := os.ReadFile(o.ConfigFile)
			if err != nil || bytes.Equal(now, last) {
				continue
			}
			last = now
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
	if err != nil {
		log.Error("the configuration was not reloaded, and the tenants and models are unchanged", "err", err)
		return
	}
	if err := s.ReloadTenants(ctx, cfg.WorkTenants()); err != nil {
		log.Error("the tenants were not reloaded, and are unchanged", "err", err)
	}
	if err := s.ReloadModels(ctx, cfg.Models); err != nil {
		log.Error("the configuration was not reloaded, and the models are unchanged", "err", err)
	}
}
