// Package ray feeds Ray clusters with GPUs of the pool, so that a Ray script runs unchanged: its
// cluster has a head without GPUs, workers are ordinary tasks that come when Ray asks for them, and go
// when they idle or when the pool needs their GPUs for others.
//
// A cluster is a task without GPUs, which runs the head, the script and the feeder. So it is queued,
// shown, cancelled and cleaned up as every task is, whatever of it is killed. Once a second the feeder
// asks Ray and the pool for what they have of this cluster, and so does each worker Ray, less often the
// more there are: the cost grows with the workers of one cluster, not with the pool.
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

// Cluster is a Ray cluster on the pool, as its own task runs it.
type Cluster struct {
	API *client.Client
	ID  string // that all its tasks have as their label
	Options

	Address string              // address of an existing head; "" = start one
	Command []string            // the user's script; none = until it is told to end
	Here    func(string) string // puts the times in a sentence of the server into the zone of this machine
	In      io.Reader
	Out     io.Writer
	Err     io.Writer
}

// Options are those of a user.
type Options struct {
	Name        string
	Least, Most int    // GPUs; at the most 0 = those of the pool
	Slice       string // what a GPU is where the script does not say: "" = a whole one
	Idle        time.Duration
	Grace       time.Duration
	Worker      apitype.TaskSpec // tenant, pool, priority and class of its tasks
}

// Run is the cluster's whole life. It returns the exit code of the script.
func (c Cluster) Run(ctx context.Context) (code int, err error) {
	ctx = context.WithoutCancel(ctx) // signals are for the script
	signals := make(chan os.Signal, 4)
	signal.Notify(signals, syscall.SIGTERM, syscall.SIGINT)
	if err := find(ctx, c.Command); err != nil {
		return 0, err
	}
	if len(c.Command) > 0 { // Ray takes its time to start: a mistyped program is answered before
		if _, code, err := program.Find(c.Command[0], ".", os.Environ()); err != nil {
			return code, err
		}
	}
	if err := c.endWorkers(ctx); err != nil { // of an earlier run of this task
		return 0, err
	}
	l, err := c.limits(ctx)
	if err != nil {
		return 0, err
	}
	h, err := c.head(ctx, signals)
	if err != nil {
		return 0, err
	}
	defer func() { // the head first, so that no worker waits for it
		h.end()
		if e := c.endWorkers(ctx); e != nil {
			fmt.Fprintf(c.Err, "gpupool: could not cancel the workers, which will exit within two minutes: %s\n", e)
		}
	}()
	if err := os.Setenv("RAY_ADDRESS", h.address); err != nil { // for the script, and the workers
		return 0, err
	}
	if err := os.Setenv(trainPatience, cmp.Or(os.Getenv(trainPatience), trainWaits)); err != nil {
		return 0, err
	}
	fed, stop := context.WithCancel(ctx)
	f := &feeder{Cluster: c, gcs: newGCS(h.address, token()), limits: l, workers: map[uint64]*worker{}, said: map[string]bool{}}
	var feeding sync.WaitGroup
	feeding.Go(func() { f.run(fed) })
	defer feeding.Wait()
	defer stop()
	return c.attend(signals, h)
}

// head finds the head that the user has, or starts one.
func (c Cluster) head(ctx context.Context, signals <-chan os.Signal) (head, error) {
	if c.Address != "" {
		_, err := newGCS(c.Address, token()).state(ctx)
		return head{address: c.Address}, err
	}
	fmt.Fprintf(c.Err, "gpupool: Ray %s starts\n", os.Getenv(versionVariable))
	h, err := startHead(ctx, c.ID, signals)
	for range 2 { // Ray gives up after 30 s, which a busy machine may need
		if err == nil || errors.Is(err, errTold) {
			break
		}
		h, err = startHead(ctx, c.ID, signals)
	}
	return h, err
}

// Ray Train waits a minute for its workers, and then begins anew: in a pool they may have to wait in line.
const (
	trainPatience = "RAY_TRAIN_WORKER_GROUP_START_TIMEOUT_S"
	trainWaits    = "86400"
)

// attend runs the script, if there is one, until it or the head has ended.
func (c Cluster) attend(signals <-chan os.Signal, h head) (int, error) {
	if len(c.Command) == 0 {
		fmt.Fprintf(c.Out, "Ray is up at %s\n", h.address)
		select {
		case <-signals:
			return 0, nil
		case err := <-h.ended():
			return 0, h.lost(err)
		}
	}
	script := exec.Command(c.Command[0], c.Command[1:]...) //nolint:noctx // it ends by itself, or is told to
	script.Stdin, script.Stdout, script.Stderr = c.In, c.Out, c.Err
	if err := script.Start(); err != nil {
		return program.NotExecutable, err
	}
	ended := make(chan error, 1)
	go func() { ended <- script.Wait() }()
	for {
		select {
		case <-ended: //nolint:errcheck // its state says more
			if by, is := script.ProcessState.Sys().(syscall.WaitStatus); is && by.Signaled() {
				return 128 + int(by.Signal()), nil
			}
			return script.ProcessState.ExitCode(), nil
		case sig := <-signals:
			if sig != syscall.SIGINT { // which a terminal sends to both
				script.Process.Signal(sig) //nolint:errcheck // gone already, then
			}
		case err := <-h.ended():
			script.Process.Kill() //nolint:errcheck // gone already, then
			<-ended               //nolint:errcheck // it was killed
			return 0, h.lost(err)
		}
	}
}

// limits are those of the user, where they said nothing those of the pool.
func (c Cluster) limits(ctx context.Context) (limits, error) {
	l := limits{least: c.Least, most: c.Most, slice: c.Slice, cpus: 1, refused: map[size]time.Time{}}
	if l.most == 0 {
		pools, err := c.API.Pools(ctx)
		if err != nil {
			return l, err
		}
		name := cmp.Or(os.Getenv("GPUPOOL_POOL"), c.Worker.Pool)
		if i := slices.IndexFunc(pools, func(p apitype.Pool) bool { return name == "" || p.Name == name }); i >= 0 {
			l.most = max(pools[i].GPUs, c.Least)
		}
	}
	for h, err := range c.API.Hosts(ctx) { // a worker has the cores that are its GPU's share of its host
		if err != nil {
			return l, err
		}
		if host := os.Getenv("GPUPOOL_HOST"); (host == "" || h.Name == host) && len(h.GPUs) > 0 {
			l.cpus = max(1, int(h.CPUs)/len(h.GPUs))
		}
	}
	return l, nil
}

// endWorkers ends all workers of the cluster.
func (c Cluster) endWorkers(ctx context.Context) error {
	tasks, err := c.tasks(ctx)
	for _, t := range tasks {
		err = cmp.Or(c.cancel(ctx, t.ID), err)
	}
	return err
}

// cancel cancels a task, unless it has ended already.
func (c Cluster) cancel(ctx context.Context, id uint64) error {
	_, err := c.API.Cancel(ctx, id)
	if e, is := errors.AsType[*client.Error](err); is && e.Code == work.CodeConflict {
		return nil
	}
	return err
}
