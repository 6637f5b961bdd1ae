package server

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"time"

	"github.com/gpupool/gpupool/internal/core/engine"
	"github.com/gpupool/gpupool/internal/core/work"
	"github.com/gpupool/gpupool/internal/models/openai"
	"github.com/gpupool/gpupool/internal/server/api"
	"github.com/gpupool/gpupool/internal/server/datadir"
	"github.com/gpupool/gpupool/internal/server/endhook"
	"github.com/gpupool/gpupool/internal/server/loop"
	"github.com/gpupool/gpupool/internal/server/serving"
)

// state recovers an event loop from the journal, and seeds the metrics with its state.
func (s *Server) state(ctx context.Context) (*loop.Host, error) {
	s.facts.Drain() // Deliver the previous loop's commits first.
	if s.traces != nil {
		s.traces.Stop()
	}
	h, err := loop.Open(ctx, s.loop)
	if err == nil {
		h.Read(s.tasks.Seed)
		s.metrics.Seed(h.View())
	}
	return h, err
}

// take reconciles the recovered state with the site, before this server's loop starts as the leader.
func (s *Server) take(h *loop.Host) error {
	if err := notOlder(h, filepath.Join(s.o.Config.Server.Data, "run")); err != nil {
		return err
	}
	if err := discardUnknownOutput(h, filepath.Join(s.o.Config.Server.Data, datadir.Output)); err != nil {
		return err
	}
	if s.site.Take != nil {
		if err := s.site.Take(); err != nil {
			return err
		}
	}
	if s.site.Adopts != nil {
		s.site.Adopts.Recover(h.Adopted())
	}
	h.Read(s.access.Shells.Seed)
	if s.traces != nil {
		s.traces.Start(h.View().At)
	}
	return nil
}

// begin applies the configuration to a running loop and starts the background services, before any request is
// served.
func (s *Server) begin(ctx context.Context, h *loop.Host) error {
	if _, err := h.Do(ctx, engine.SetPools{Pools: s.o.Config.WorkPools()}); err != nil {
		return err
	}
	if err := firstTenant(ctx, h); err != nil {
		return err
	}
	firstHosts(ctx, h)
	if err := s.configureTenants(ctx, h); err != nil { // Running tasks need the server more than it needs new quotas.
		s.o.Log.Error("the tenants of the configuration file were not applied; send SIGHUP to try again", "err", err)
	}
	go s.modelsOf(h).Run(ctx)
	go s.sweepFiles(ctx, s.taskFiles(h))
	go endhook.Run(ctx, h, endhook.Policy(s.o.Config.Tasks.Webhooks))
	if s.site.Adopts != nil {
		go s.site.Adopts.Intake(ctx, line{h, s.o.Config})
	}
	s.tell()
	return nil
}

// modelsOf returns the model gateway of a loop, creating it on first use. Only the leader runs it.
func (s *Server) modelsOf(h *loop.Host) *serving.Serving {
	if now := s.serving.Load(); now != nil && now.Host == h {
		return now
	}
	c := s.o.Config
	hostMiB, err := work.ParseMiB(cmp.Or(os.Getenv("GPUPOOL_MODELS_HOST_MEMORY"), "0"))
	if err != nil {
		s.o.Log.Warn("GPUPOOL_MODELS_HOST_MEMORY is ignored", "err", err)
	}
	now := s.newServing(serving.Options{
		Remote: s.site.Adopts != nil, HostMiB: hostMiB, NoPrewarm: !c.PrewarmModels,
		Host: h, Programs: s.site, Worker: s.o.Worker, Pool: c.WorkPools()[0].Name, Fixed: c.Models,
		Limits: &openai.Limits{AtOnce: c.Limits.Asks, Tokens: c.Limits.Tokens, Bytes: 512 << 20}, Used: s.metrics, Log: s.o.Log,
		Usage: filepath.Join(c.Server.Data, datadir.ModelUsage), Savings: filepath.Join(c.Server.Data, "model-savings.json"), Requests: s.requests,
	})
	s.serving.Store(now)
	return now
}

// tell writes this server's address to the data directory, where local clients find it.
func (s *Server) tell() {
	now, err := datadir.Tell(s.o.Config.Server.Data, s.where())
	if err != nil {
		s.o.Log.Warn("cannot publish the server's address; local clients need --server", "err", err)
	}
	s.told.Close() //nolint:errcheck // none, or one that counts no more
	s.told = now
}

// firstTenant creates the default tenant in a new installation, so that the first command works without setup.
func firstTenant(ctx context.Context, h *loop.Host) error {
	if submitted, _ := h.Counts(); submitted > 0 || len(h.Known().Tenants) > 0 {
		return nil
	}
	_, err := h.Do(ctx, engine.SetTenant{Tenant: work.Tenant{Name: api.FirstTenant}})
	return err
}

// hostsWait bounds the wait for the site's first inventory.
const hostsWait = 5 * time.Second

// firstHosts waits up to inventoryTimeout for the first host. Until then, admission cannot reject tasks that fit
// no host.
func firstHosts(ctx context.Context, h *loop.Host) {
	ctx, cancel := context.WithTimeout(ctx, hostsWait)
	defer cancel()
	_ = h.Await(ctx, func(loop.Event) (bool, error) { // The server also starts without hosts.
		hosts, _ := h.Hosts(0, 1)
		return len(hosts) > 0, nil
	})
}

// attempt is a directory of one member of a task, named TASK.EPOCH.MEMBER.
type attempt struct {
	path  string
	task  work.TaskID
	epoch uint32
}

// unknownAttempts lists the attempts in a directory that are newer than the journal. The directory need not exist.
func unknownAttempts(h *loop.Host, dir string) (unknown []attempt, err error) {
	entries, err := os.ReadDir(dir)
	if errors.Is(err, fs.ErrNotExist) {
		return nil, nil
	}
	for _, entry := range entries {
		a := attempt{path: filepath.Join(dir, entry.Name())}
		if _, err := fmt.Sscanf(entry.Name(), "%d.%d.", &a.task, &a.epoch); err != nil {
			continue
		}
		if t := h.Status(a.task); !t.Forgotten && (t.Spec == nil || t.Epoch < a.epoch) {
			unknown = append(unknown, a)
		}
	}
	return unknown, err
}

// discardUnknownOutput removes the recorded output of attempts that are newer than the journal, as after
// a backup was restored. Their IDs will be used again, perhaps for another tenant's tasks.
func discardUnknownOutput(h *loop.Host, dir string) error {
	unknown, err := unknownAttempts(h, dir)
	for _, a := range unknown {
		err = errors.Join(err, os.RemoveAll(a.path))
	}
	if err != nil {
		return fmt.Errorf("cannot remove the output of tasks that the journal does not know: %w", err)
	}
	return nil
}

// notOlder fails if the journal is older than the attempts on this machine. It would reuse their task IDs and
// epochs, and mistake old processes for new ones. Facts are durable before anything starts, so this happens only
// if the journal was rolled back.
func notOlder(h *loop.Host, runFolder string) error {
	unknown, err := unknownAttempts(h, runFolder)
	if err != nil {
		return fmt.Errorf("cannot read the task state directory: %w", err)
	}
	if len(unknown) == 0 {
		return nil
	}
	a := unknown[len(unknown)-1]
	return fmt.Errorf("the journal is older than what ran here: it does not know that task %d was started for the %d. time. If it was put back to older data on purpose, "+
		"end what still runs and move %s away (docs/operations.md); else find the newer journal", a.task, a.epoch, filepath.Clean(runFolder))
}
