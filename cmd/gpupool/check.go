package main

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"os"
	"path/filepath"
	"time"

	"github.com/gpupool/gpupool/internal/server/access"
	"github.com/gpupool/gpupool/internal/server/config"
	"github.com/gpupool/gpupool/internal/server/datadir"
	modelserving "github.com/gpupool/gpupool/internal/server/serving"
	"github.com/gpupool/gpupool/internal/server/storage"
	"github.com/gpupool/gpupool/internal/site/driver/fake"
	"github.com/gpupool/gpupool/internal/site/kubernetes"
)

// installedVariable is set by the chart's check before an upgrade. It names the directory with the installed release's
// settings, which is empty if there is none.
const installedVariable = "GPUPOOL_INSTALLED_SETTINGS"

// awaitVariable is set by the chart's test, which also checks that the running server can serve the file's models.
const awaitVariable = "GPUPOOL_AWAIT_MODELS"

// awaitTimeout allows for the download of a large model. The test's pod has a slightly longer deadline.
const awaitTimeout = 30 * time.Minute

// checkConfig completes gpupool config: it reads the files and credentials without which the server would not start.
func checkConfig(ctx context.Context, c config.Config) error {
	if os.Getenv(awaitVariable) != "" {
		ctx, cancel := context.WithTimeout(ctx, awaitTimeout)
		defer cancel()
		return kubernetes.AwaitModels(ctx, c.Kubernetes.Kubeconfig, modelserving.Digest(c.Models), os.Stderr)
	}
	installed := os.Getenv(installedVariable)
	if installed != "" {
		c.Kubernetes.Serve, c.Server.Insecure = true, true // The chart's server has these flags.
	}
	errs := []error{c.CheckPools(), access.Check(c), configureReplica(&c), storage.CheckRedis(ctx, c.Journal, os.Stderr)}
	if c.Kubernetes.PodTemplate != "" {
		_, err := kubernetes.ReadPodTemplate(c.Kubernetes.PodTemplate)
		errs = append(errs, err)
	}
	if c.Server.Fake != "" {
		_, err := fake.ParseHosts(c.Server.Fake)
		errs = append(errs, err)
	}
	if err := errors.Join(errs...); err != nil || installed == "" {
		return err
	}
	return checkUpgrade(ctx, c, filepath.Join(installed, "config.yaml"))
}

// checkUpgrade fails if a server with configuration c would lose the journal or the pods of the installed one.
func checkUpgrade(ctx context.Context, c config.Config, installedFile string) error {
	old, err := config.LoadValid(installedFile)
	if err != nil {
		return nil //nolint:nilerr // Nothing is installed, or this upgrade repairs it.
	}
	migrates := c.Journal.Shared() && !old.Journal.Shared()
	if missing := missingForHA(c); migrates && missing != "" {
		return fmt.Errorf("a journal in Redis needs %s from the server's volume: see docs/kubernetes.md", missing)
	}
	if err := storage.CheckMove(ctx, old, c); err != nil {
		return err
	}
	id := datadir.Credential(datadir.InstallationFile)
	if id == "" {
		return nil
	}
	o := kubernetes.Options{Kubeconfig: c.Kubernetes.Kubeconfig, Installation: podInstallation(id)}
	if migrates {
		o.Workers.Secret = func() []byte { return modelserving.EngineSecret("", slog.New(slog.DiscardHandler)) }
	}
	return kubernetes.CheckIdentity(ctx, o)
}
