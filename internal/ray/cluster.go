// Package ray runs autoscaling Ray clusters on the pool, so that Ray scripts need no changes. Workers are ordinary
// tasks. They are submitted when Ray has unmet demand, and exit when they are idle or preempted.
//
// A cluster is itself a CPU-only task that runs the head, the user's script and the autoscaler, so it is queued,
// cancelled and cleaned up like any other task. The autoscaler polls Ray and the server once a second. Each worker
// polls Ray too, less often in larger clusters. The cost depends on the number of workers, not on the pool's size.
package ray

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"os"
	"os/exec"
	"os/signal"
	"slices"
	"sync"
	"syscall"
	"time"

	"github.com/gpupool/gpupool/client"
	"github.com/gpupool/gpupool/client/apitype"
	"github.com/gpupool/gpupool/internal/core/work"
	"github.com/gpupool/gpupool/internal/site/program"
)

// Cluster is the controller of one Ray cluster. It runs inside the cluster's task.
type Cluster struct {
	API *client.Client
	ID  string // the value of Label on all the cluster's tasks
	Options

	Address    string              // address of an existing head; "" = start one
	Command    []string            // the user's script; empty = run until signalled
	LocalTimes func(string) string // converts the times in a server message to the local time zone
	In         io.Reader
	Out        io.Writer
	Err        io.Writer
}

// Options are the user's settings for a cluster.
type Options struct {
	Name             string
	MinGPUs, MaxGPUs int    // minimum and maximum GPUs; MaxGPUs 0 = the pool's size
	Slice            string // the default slice behind one Ray GPU; "" = a whole GPU
	IdleTimeout      time.Duration
	Grace            time.Duration
	Worker           apitype.TaskSpec // tenant, pool, priority and class of its tasks
}

// Run starts the cluster, runs the script and tears the cluster down. It returns the script's exit code.
func (c Cluster) Run(ctx context.Context) (code int, err error) {
	ctx = context.WithoutCancel(ctx) // Signals are forwarded to the script instead.
	signals := make(chan os.Signal, 4)
	signal.Notify(signals, syscall.SIGTERM, syscall.SIGINT)
	if err := findRay(ctx, c.Command); err != nil {
		return 0, err
	}
	if len(c.Command) > 0 { // Ray starts slowly, so report a mistyped command first.
		if _, code, err := program.Find(c.Command[0], ".", os.Environ()); err != nil {
			return code, err
		}
	}

	if err := c.cancelWorkers(ctx); err != nil { // An earlier attempt may have left workers.
		return 0, err
	}
	l, err := c.limits(ctx)
	if err != nil {
		return 0, err
	}

	h, err := c.ensureHead(ctx, signals)
	if err != nil {
		return 0, err
	}
	defer func() { // Kill the head first, so that workers do not wait for a drain.
		h.kill()
		if e := c.cancelWorkers(ctx); e != nil {
			fmt.Fprintf(c.Err, "gpupool: could not cancel the workers, which will exit within two minutes: %s\n", e)
		}
	}()

	if err := os.Setenv("RAY_ADDRESS", h.address); err != nil { // The script and the workers inherit it.
		return 0, err
	}
	if err := os.Setenv(trainTimeoutVariable, cmp.Or(os.Getenv(trainTimeoutVariable), trainTimeoutSeconds)); err != nil {
		return 0, err
	}

	g, err := newGCS(h.address, authToken())
	if err != nil {
		return 0, err
	}
	defer g.conn.Close()
	scalerCtx, stop := context.WithCancel(ctx)
	scaler := &autoscaler{
		Cluster: c,
		gcs:     g,
		limits:  l,
		workers: map[uint64]*worker{},
		logged:  map[string]bool{},
	}
	var wg sync.WaitGroup
	wg.Go(func() { scaler.run(scalerCtx) })
	defer wg.Wait()
	defer stop()
	return c.runScript(signals, h)
}

// ensureHead connects to the head at c.Address, or starts one if no address is set.
func (c Cluster) ensureHead(ctx context.Context, signals <-chan os.Signal) (head, error) {
	if c.Address != "" {
		_, err := stateAt(ctx, c.Address, authToken())
		return head{address: c.Address}, err
	}
	if err := c.checkAuthentication(ctx, os.Getenv(versionVariable)); err != nil {
		return head{}, err
	}
	fmt.Fprintf(c.Err, "gpupool: Ray %s starts\n", os.Getenv(versionVariable))
	h, err := startHead(ctx, c.ID, signals)
	for range 2 { // Ray's start-up times out after 30 s, which a busy machine can exceed.
		if err == nil || errors.Is(err, errInterrupted) {
			break
		}
		h, err = startHead(ctx, c.ID, signals)
	}
	return h, err
}

// Ray Train restarts if its workers are not up within a minute. They can be queued for much longer than that.
const (
	trainTimeoutVariable = "RAY_TRAIN_WORKER_GROUP_START_TIMEOUT_S"
	trainTimeoutSeconds  = "86400"
)

// runScript runs the script until it exits or the head fails. Without a script it waits for a signal.
func (c Cluster) runScript(signals <-chan os.Signal, h head) (int, error) {
	if len(c.Command) == 0 {
		fmt.Fprintf(c.Out, "Ray is up at %s\n", h.address)
		select {
		case <-signals:
			return 0, nil
		case err := <-h.ended():
			return 0, h.failure(err)
		}
	}
	script := exec.Command(c.Command[0], c.Command[1:]...) //nolint:noctx // signals are forwarded below
	script.Stdin = c.In
	script.Stdout = c.Out
	script.Stderr = c.Err
	if err := script.Start(); err != nil {
		return program.NotExecutable, err
	}
	ended := make(chan error, 1)
	go func() { ended <- script.Wait() }()
	for {
		select {
		case <-ended: //nolint:errcheck // ProcessState has the details
			if status, ok := script.ProcessState.Sys().(syscall.WaitStatus); ok && status.Signaled() {
				return 128 + int(status.Signal()), nil
			}
			return script.ProcessState.ExitCode(), nil
		case sig := <-signals:
			if sig != syscall.SIGINT { // The terminal already sends SIGINT to the script.
				script.Process.Signal(sig) //nolint:errcheck // it may have exited
			}
		case err := <-h.ended():
			script.Process.Kill() //nolint:errcheck // it may have exited
			<-ended               //nolint:errcheck // it was killed
			return 0, h.failure(err)
		}
	}
}

// limits returns the user's scaling limits, with defaults derived from the pool.
func (c Cluster) limits(ctx context.Context) (limits, error) {
	l := limits{minGPUs: c.MinGPUs, maxGPUs: c.MaxGPUs, slice: c.Slice, cpus: 1, rejectedUntil: map[workerShape]time.Time{}}
	if l.maxGPUs == 0 {
		pools, err := c.API.Pools(ctx)
		if err != nil {
			return l, err
		}
		name := cmp.Or(os.Getenv("GPUPOOL_POOL"), c.Worker.Pool)
		if i := slices.IndexFunc(pools, func(p apitype.Pool) bool { return name == "" || p.Name == name }); i >= 0 {
			l.maxGPUs = max(pools[i].GPUs, c.MinGPUs)
		}
	}
	for h, err := range c.API.Hosts(ctx) { // A worker gets its GPUs' proportional share of the host's CPUs.
		if err != nil {
			return l, err
		}
		if host := os.Getenv("GPUPOOL_HOST"); (host == "" || h.Name == host) && len(h.GPUs) > 0 {
			l.cpus = max(1, int(h.CPUs)/len(h.GPUs))
		}
	}
	return l, nil
}

func (c Cluster) cancelWorkers(ctx context.Context) error {
	tasks, err := c.activeWorkers(ctx)
	for _, t := range tasks {
		err = cmp.Or(c.cancel(ctx, t.ID), err)
	}
	return err
}

// cancel cancels a task, unless it has ended already.
func (c Cluster) cancel(ctx context.Context, id uint64) error {
	_, err := c.API.Cancel(ctx, id)
	if e, ok := errors.AsType[*client.Error](err); ok && e.Code == work.CodeConflict {
		return nil
	}
	return err
}
