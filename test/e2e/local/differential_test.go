//go:build linux && cgo

package local

import (
	"cmp"
	"errors"
	"fmt"
	"hash/crc32"
	"math/rand/v2"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"sync"
	"sync/atomic"
	"syscall"
	"testing"
	"time"

	"github.com/gpupool/gpupool/client"
	"github.com/gpupool/gpupool/internal/site/hosttest"
	"github.com/gpupool/gpupool/test/harness"
)

const (
	jobsPerRound   = 10
	faultsPerRound = 3
	roundsAtOnce   = 5 // They mostly wait for the server's default intervals.
)

// TestSameAsShell runs seeded jobs in a shell, and under a server with the default configuration while faults strike
// that a shell's job would survive. No job may be killed or restarted. Its output and exit code must be the shell's,
// unless the command fails and says that output was lost.
func TestSameAsShell(t *testing.T) {
	hosttest.Long(t)
	t.Parallel()
	var rounds sync.WaitGroup
	rounds.Go(func() { t.Run("stops", drawStops) })
	slots := make(chan struct{}, roundsAtOnce)
	for seed := range hosttest.Scaled(t, 200/jobsPerRound) {
		slots <- struct{}{}
		rounds.Go(func() {
			defer func() { <-slots }()
			t.Run(fmt.Sprint("seed", seed), func(t *testing.T) { newRound(t, seed).run() })
		})
	}
	rounds.Wait()
}

// round is one server with its jobs. Each job has a phase for each fault, which begins when the test creates a file.
type round struct {
	t      *testing.T
	seed   int
	random *rand.Rand
	server *harness.Server
	api    *client.Client
	proxy  *cutProxy
	mock   string // the NVML mock's directory
	dir    string // the jobs' directory
	jobs   []*shellJob

	ownDisk bool         // the data directory is a file system that the test may fill
	reading sync.RWMutex // is locked while the readers of all output pause
	mayLose bool         // a fault has struck that can cost output
}

type shellJob struct {
	kind, script string
	want, got    digest
	wantCode     int
	cmd          *exec.Cmd
	stderr       harness.Buffer
}

// digest is the length and the checksum of some output.
type digest struct {
	reading *sync.RWMutex
	bytes   atomic.Int64
	sum     uint32
}

func (d *digest) Write(b []byte) (int, error) {
	d.reading.RLock()
	defer d.reading.RUnlock()
	d.sum = crc32.Update(d.sum, crc32.IEEETable, b)
	d.bytes.Add(int64(len(b)))
	return len(b), nil
}

func newRound(t *testing.T, seed int) *round {
	mock, env := harness.MockGPUs(t, fmt.Sprint("gpu ", jobsPerRound-2, " RTX-4090"), fmt.Sprintf("seed shell-%d-%d", os.Getpid(), seed))
	r := &round{t: t, seed: seed, random: rand.New(rand.NewPCG(uint64(seed), 1)), mock: mock, dir: t.TempDir()}
	r.server = &harness.Server{T: t, Data: t.TempDir(), Env: env}
	r.ownDisk = syscall.Mount("tmpfs", r.server.Data, "tmpfs", 0, "size=256m") == nil
	if r.ownDisk {
		t.Cleanup(func() { _ = syscall.Unmount(r.server.Data, syscall.MNT_DETACH) })
	}
	kinds := []string{"chatty", "whole", "slow to allocate", "interactive", "silent", "fractional"}
	for len(kinds) < jobsPerRound {
		kinds = append(kinds, kinds[2+r.random.IntN(4)])
	}
	for _, kind := range kinds {
		r.jobs = append(r.jobs, r.newJob(kind))
	}
	return r
}

// holdMemory is a command that holds as many MiB of its GPU as each line of its input says, and prints ok or oom.
func (r *round) holdMemory() string {
	return fmt.Sprintf("%s %s/gpu-process ${GPUPOOL_GPU_UUIDS:-0} | cut -d' ' -f1", strings.Join(r.server.Env, " "), hosttest.BuildMock(r.t, "nvml"))
}

// newJob draws a job, and runs it in a shell. Its script's $0 is a directory.
func (r *round) newJob(kind string) *shellJob {
	j := &shellJob{kind: kind, want: digest{reading: &r.reading}, got: digest{reading: &r.reading}}
	shellDir := r.t.TempDir()
	var phases string
	for phase := range faultsPerRound + 1 {
		command := fmt.Sprint("seq ", 1+r.random.IntN(20_000))
		switch {
		case kind == "chatty" && phase > 0: // more than a log retains
			command = fmt.Sprintf("yes $(seq %d) | head -c 80000000", 100+r.random.IntN(900))
		case kind == "silent":
			command = "true"
		case kind == "slow to allocate":
			command = "echo 1024"
		}
		phases += fmt.Sprintf("%s; echo >>$0/done%d-%d; until [ -e $0/go%d ]; do sleep 1; done; ", command, phase, len(r.jobs), phase+1)
		harness.Must(r.t, os.WriteFile(fmt.Sprint(shellDir, "/go", phase+1), nil, 0o600))
	}
	if kind == "slow to allocate" {
		phases = fmt.Sprintf("{ %s echo 15000; } | %s; ", phases, r.holdMemory())
	}
	j.script = fmt.Sprintf("[ -t 1 ] && stty -opost; %s exit %d", phases, r.random.IntN(2)*r.random.IntN(100))
	shell := exec.CommandContext(r.t.Context(), "sh", "-c", j.script, shellDir)
	shell.Stdout = &j.want
	_ = shell.Run() // The exit code is compared.
	j.wantCode = shell.ProcessState.ExitCode()
	return j
}

func (r *round) start(j *shellJob) {
	gpus := cmp.Or(map[string]string{"whole": "1", "slow to allocate": "16GiB"}[j.kind], "1/7")
	command := `exec "$0" run "$@"`
	if j.kind == "interactive" {
		command = `id=$("$0" run -d -it "$@") && "$0" logs -f $id && "$0" wait $id >&2`
	}
	j.cmd = exec.CommandContext(r.t.Context(), "sh", "-c", command, harness.Binary(r.t), "--tenant", "default", "--gpus", gpus, "sh", "-c", j.script, r.dir)
	j.cmd.Env = r.server.Command(r.t.Context()).Env
	j.cmd.Env = append(j.cmd.Env, "GPUPOOL_SERVER=http://"+r.proxy.Addr().String(), "GPUPOOL_TOKEN="+r.server.Token())
	j.cmd.Stdout, j.cmd.Stderr = &j.got, &j.stderr
	j.cmd.SysProcAttr = &syscall.SysProcAttr{Setpgid: true}
	j.cmd.Cancel = func() error { return syscall.Kill(-j.cmd.Process.Pid, syscall.SIGKILL) }
	harness.Must(r.t, j.cmd.Start())
	r.until("the job's reader is connected", func() bool { return j.kind == "silent" || j.kind == "slow to allocate" || j.got.bytes.Load() > 0 })
}

func (r *round) run() {
	r.server.Start()
	r.api = r.server.Ready(r.t.Context())
	r.proxy = newCutProxy(r.t, "tcp", r.server.Addr)
	for _, j := range r.jobs {
		r.start(j)
	}
	r.awaitPhase(0)
	// These neighbours take whatever memory the scheduler gives them, and some stay queued.
	r.server.MustRun("run", "-d", "--array", "1-8", "--gpus", "16GiB", "sh", "-c", "{ echo 15000; sleep 3600; } | "+r.holdMemory())
	faults := []string{"NVML fails", "slow reader", "full disk", "killed server", "driver upgrade", "dropped connection", "NVML is slow", "hung path"}
	// Four successive seeds have every fault.
	chosen := []string{faults[2*r.seed%len(faults)], faults[(2*r.seed+1)%len(faults)], faults[r.random.IntN(len(faults))]}
	for i, n := range r.random.Perm(faultsPerRound) {
		r.t.Log("fault:", chosen[n])
		r.strike(chosen[n], i+1)
		r.awaitPhase(i + 1)
	}
	r.beginPhase(faultsPerRound + 1)
	for i, j := range r.jobs {
		r.compare(i, j)
	}
}

func (r *round) until(what string, done func() bool) {
	r.t.Helper()
	harness.Until(r.t.Context(), r.t, what, done)
}

func (r *round) beginPhase(phase int) {
	harness.Must(r.t, os.WriteFile(fmt.Sprint(r.dir, "/go", phase), nil, 0o600))
}

func (r *round) awaitPhase(phase int) {
	r.until(fmt.Sprint("all jobs have finished phase ", phase), func() bool {
		done, _ := filepath.Glob(fmt.Sprint(r.dir, "/done", phase, "-*"))
		return len(done) == len(r.jobs)
	})
}

// strike lets the jobs begin a phase under a fault, and then ends the fault.
func (r *round) strike(fault string, phase int) {
	outage := time.Second + time.Duration(r.random.IntN(2000))*time.Millisecond
	switch fault {
	case "NVML fails":
		defer r.breakNVML("fail * UNKNOWN")
	case "NVML is slow":
		defer r.breakNVML("hang * 600 0")
	case "driver upgrade": // The next NVML process gets NVML_ERROR_LIB_RM_VERSION_MISMATCH.
		defer r.breakNVML("abort * 1\nfail nvmlInit 18")
	case "slow reader":
		r.reading.Lock()
		defer r.reading.Unlock()
	case "dropped connection": // What is on its way to the paused readers is dropped too.
		r.reading.Lock()
		defer r.reading.Unlock()
		defer r.proxy.cut()
		r.mayLose = true
	case "killed server":
		r.server.StopWith(syscall.SIGKILL)
		defer r.server.Ready(r.t.Context())
		defer r.server.Start()
		r.mayLose = true
	case "hung path":
		defer r.server.MustRun("cancel", submitHung(r.server, "0"))
	case "full disk":
		if !r.ownDisk {
			r.t.Log("the disk is not filled, because this user cannot mount one")
			break
		}
		filler := filepath.Join(r.server.Data, "filler")
		pipeline(r.server, "cat /dev/zero >"+filler)
		defer func() { harness.Must(r.t, os.Remove(filler)) }()
		r.mayLose = true
	}
	r.beginPhase(phase)
	time.Sleep(outage)
}

// breakNVML keeps a fault of the mock up until the server has taken every GPU out of service.
func (r *round) breakNVML(fault string) {
	file := filepath.Join(r.mock, "faults")
	harness.Must(r.t, errors.Join(os.WriteFile(file+".new", []byte(fault+"\n"), 0o600), os.Rename(file+".new", file)))
	r.until("no GPU is in service", func() bool {
		for g, err := range r.api.GPUs(r.t.Context(), client.GPUQuery{}) {
			if err != nil || !strings.Contains(g.Why, "does not respond") {
				return false
			}
		}
		return true
	})
	harness.Must(r.t, os.Remove(file))
	for id := range uint64(jobsPerRound) {
		if task, err := r.api.Task(r.t.Context(), id+1); err != nil || task.State != "running" {
			r.t.Fatalf("task %d is %s (%s), %v", id+1, task.State, task.Reason.Message, err)
		}
	}
}

func (r *round) compare(i int, j *shellJob) {
	_ = j.cmd.Wait() // The exit code is compared.
	code := j.cmd.ProcessState.ExitCode()
	starts, err := os.ReadFile(fmt.Sprint(r.dir, "/done0-", i))
	switch {
	case err != nil || len(starts) != 1:
		r.t.Errorf("the %s job started %d times, %v", j.kind, len(starts), err)
	case r.mayLose && code != 0 && strings.Contains(j.stderr.String(), "was lost"):
		r.t.Logf("the %s job reported lost output", j.kind)
	case code != j.wantCode || j.got.sum != j.want.sum:
		r.t.Errorf("the %s job wrote %d bytes (%x) and exited with %d; in a shell, %d bytes (%x) and %d\n%s\n%s",
			j.kind, j.got.bytes.Load(), j.got.sum, code, j.want.bytes.Load(), j.want.sum, j.wantCode, j.script, j.stderr.String())
	}
}
