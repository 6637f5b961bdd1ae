package nvidia

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"log/slog"
	"os"
	"os/exec"
	"path/filepath"
	"strconv"
	"strings"
	"sync"
	"syscall"
	"time"

	"github.com/gpupool/gpupool/internal/core/gpu"
	"github.com/gpupool/gpupool/internal/site/driver"
	"github.com/gpupool/gpupool/internal/site/proc"
)

// MPS configures NVIDIA's Multi-Process Service, which limits the compute and memory of fractional GPUs.
type MPS struct {
	Off     bool   // use time-slicing even if MPS is available
	Program string // default nvidia-cuda-mps-control, from PATH
	Dir     string // for pipes and logs, searchable by all users; default below Options.Dir
	// PrivateShm gives each daemon its own /dev/shm. Set it only if all MPS clients run in containers. Otherwise
	// daemons use the host's /dev/shm, which client containers must then mount.
	PrivateShm bool
}

// mpsManager manages one MPS control daemon for each shared GPU. Like their clients, they outlive the server.
type mpsManager struct {
	program           string // empty if MPS is unavailable
	unavailableReason string // why MPS is unavailable
	dir               string
	privateShm        bool // MPS.PrivateShm
	log               *slog.Logger

	mu      sync.Mutex
	running map[string]mpsDaemon // by GPU
}

// mpsDaemon identifies a daemon's process. It is stored in daemon.json.
type mpsDaemon struct {
	GPU     string `json:"gpu"`
	PID     int    `json:"pid"`
	Started uint64 `json:"started"`       // start time in ticks since boot, to detect PID reuse
	Shm     string `json:"shm,omitempty"` // the directory that is its /dev/shm; "" = the host's
}

func (d mpsDaemon) alive() bool {
	return d.PID > 0 && processStartTime(d.PID) == d.Started && d.Started > 0
}

// maxSocketPath is the maximum length of a Unix socket's path.
const maxSocketPath = 107

// openMPS finds the program, and the daemons that an earlier run started.
func openMPS(o MPS, dir string, log *slog.Logger) (*mpsManager, error) {
	m := &mpsManager{dir: cmp.Or(o.Dir, dir), privateShm: o.PrivateShm && os.Geteuid() == 0, log: log, running: map[string]mpsDaemon{}}
	o.Program = cmp.Or(o.Program, "nvidia-cuda-mps-control")
	switch path, err := exec.LookPath(o.Program); {
	case o.Off:
		m.unavailableReason = "nvidia.sharing is time-slices"
	case err != nil:
		m.unavailableReason = filepath.Base(o.Program) + " is not installed"
		log.Info("fractional GPUs are time-sliced, without MPS's limits on memory and compute", "why", err)
	default:
		m.program = path
	}
	names, err := filepath.Glob(filepath.Join(m.dir, "*", "daemon.json"))
	if err != nil {
		return nil, err
	}
	for _, name := range names {
		var p mpsDaemon
		if err := readJSON(name, &p); err != nil {
			log.Warn("cannot read the state of an MPS daemon; it is restarted when needed", "err", err)
			continue
		}
		if p.alive() {
			m.running[p.GPU] = p
		}
	}
	return m, nil
}

func (m *mpsManager) enabled() bool { return m.program != "" }

// daemonDir returns the directory for the pipes and logs of a GPU's daemon.
func (m *mpsManager) daemonDir(gpuID string) string {
	return filepath.Join(m.dir, strings.TrimPrefix(gpuID, "GPU-"))
}

func (m *mpsManager) pipeDir(gpuID string) string { return filepath.Join(m.daemonDir(gpuID), "pipe") }

func (m *mpsManager) env(gpuID string) []string {
	return append(os.Environ(), "CUDA_VISIBLE_DEVICES="+gpuID, "CUDA_MPS_PIPE_DIRECTORY="+m.pipeDir(gpuID),
		"CUDA_MPS_LOG_DIRECTORY="+filepath.Join(m.daemonDir(gpuID), "log"))
}

func (m *mpsManager) get(gpuID string) mpsDaemon {
	m.mu.Lock()
	defer m.mu.Unlock()
	return m.running[gpuID]
}

func (m *mpsManager) save(p mpsDaemon) error {
	m.mu.Lock()
	m.running[p.GPU] = p
	m.mu.Unlock()
	return writeJSON(filepath.Join(m.daemonDir(p.GPU), "daemon.json"), p)
}

// ensureRunning starts or adopts a GPU's daemon unless it is running. The caller holds the GPU's lock.
func (m *mpsManager) ensureRunning(ctx context.Context, gpuID string) error {
	old := m.get(gpuID)
	if !m.enabled() || old.alive() {
		return nil
	}
	if old.PID != 0 {
		m.log.Warn("an MPS daemon exited, and its clients lost their GPU; restarting it", "gpu", gpuID, "pid", old.PID)
	}
	if n := len(m.pipeDir(gpuID)) + len("/control_lock"); n > maxSocketPath {
		return driver.ErrHardware.Errorf("the MPS pipe directory %s is too long for a socket path: use a shorter data directory",
			m.pipeDir(gpuID))
	}
	err := os.MkdirAll(m.pipeDir(gpuID), 0o711) //nolint:gosec // Other users must reach the pipe, so this call must create the parents.
	if err == nil {
		err = os.MkdirAll(filepath.Join(m.daemonDir(gpuID), "log"), 0o700)
	}
	if err != nil {
		return fmt.Errorf("cannot create the MPS directory: %w", err)
	}
	if p, ok := m.findOrphan(gpuID); ok {
		return m.save(p)
	}
	out, err := os.OpenFile(filepath.Join(m.daemonDir(gpuID), "log", "daemon.out"), os.O_CREATE|os.O_WRONLY|os.O_APPEND, 0o600)
	if err != nil {
		return err
	}
	defer out.Close()
	c, shm, err := m.command(old.Shm)
	if err == nil {
		c.Env = append(m.env(gpuID), shmVar+"="+shm)
		c.Stdout = out
		c.Stderr = out
		c.SysProcAttr = &syscall.SysProcAttr{Setsid: true}
		err = c.Start()
	}
	if err != nil {
		return fmt.Errorf("cannot start the MPS daemon: %w", err)
	}
	p := mpsDaemon{GPU: gpuID, PID: c.Process.Pid, Started: processStartTime(c.Process.Pid), Shm: shm}
	go c.Wait() //nolint:errcheck // It only reaps the process; liveness comes from /proc.
	if err := m.save(p); err != nil {
		return err
	}
	return m.awaitReady(ctx, p)
}

// command returns the daemon's command, and the directory that the daemon will see as /dev/shm. If shm is not empty, it
// is the previous daemon's directory, and is reused because running containers have mounted it.
func (m *mpsManager) command(shm string) (*exec.Cmd, string, error) {
	if !m.privateShm {
		return exec.Command(m.program, "-f"), "", nil //nolint:noctx // it outlives the call, and this process
	}
	if shm == "" {
		parent, err := os.MkdirTemp("/dev/shm", "gpupool-mps-") // closed to all but root
		if err != nil {
			return nil, "", err
		}
		shm = filepath.Join(parent, "shm")
		if err := errors.Join(os.Mkdir(shm, 0o700), os.Chmod(shm, os.ModeSticky|0o777)); err != nil { //nolint:gosec // as /dev/shm
			return nil, "", err
		}
	}
	const script = `mount --bind "$1" /dev/shm && exec "$2" -f`
	return exec.Command("unshare", "--mount", "sh", "-c", script, "sh", shm, m.program), shm, nil //nolint:noctx // as above
}

// shmVar records a daemon's private /dev/shm in its environment, for findOrphan.
const shmVar = "GPUPOOL_MPS_SHM"

// findOrphan finds an unrecorded daemon, started just before the server crashed. It scans the process table, because
// the daemon of driver 535 writes no pid file when it runs in the foreground.
func (m *mpsManager) findOrphan(gpuID string) (mpsDaemon, bool) {
	for _, pid := range proc.All() {
		if !strings.HasSuffix(proc.Read(pid, "cmdline"), filepath.Base(m.program)+"\x00-f\x00") {
			continue
		}
		if uid, known := processUID(pid); known &&
			int(uid) == os.Geteuid() &&
			processEnv(pid, "CUDA_MPS_PIPE_DIRECTORY") == m.pipeDir(gpuID) {
			p := mpsDaemon{GPU: gpuID, PID: pid, Started: processStartTime(pid), Shm: processEnv(pid, shmVar)}
			return p, p.alive()
		}
	}
	return mpsDaemon{}, false
}

const (
	mpsTimeout      = 10 * time.Second
	mpsPollInterval = 20 * time.Millisecond
)

// awaitReady polls a daemon until it accepts commands.
func (m *mpsManager) awaitReady(ctx context.Context, p mpsDaemon) error {
	ctx, cancel := context.WithTimeout(ctx, mpsTimeout)
	defer cancel()
	for {
		err := m.send(ctx, p.GPU, "get_server_list")
		if err == nil {
			return nil
		}
		if !p.alive() || ctx.Err() != nil {
			return driver.ErrHardware.Errorf("the MPS daemon of GPU %s does not answer (%v): see %s",
				p.GPU, err, filepath.Join(m.daemonDir(p.GPU), "log"))
		}
		time.Sleep(mpsPollInterval)
	}
}

// send sends a control command to a GPU's daemon.
func (m *mpsManager) send(ctx context.Context, gpuID, command string) error {
	c := exec.CommandContext(ctx, m.program)
	c.Env = m.env(gpuID)
	c.Stdin = strings.NewReader(command + "\n")
	c.WaitDelay = time.Second
	out, err := c.CombinedOutput()
	if err != nil {
		return fmt.Errorf("%s: %w: %s", command, err, strings.TrimSpace(string(out)))
	}
	return nil
}

// stop stops a GPU's daemon and removes its files.
func (m *mpsManager) stop(gpuID string) {
	p := m.get(gpuID)
	if p.PID == 0 {
		return
	}
	ctx, cancel := context.WithTimeout(context.Background(), mpsTimeout)
	defer cancel()
	if p.alive() && m.enabled() {
		if err := m.send(ctx, gpuID, "quit"); err != nil {
			m.log.Warn("an MPS daemon does not quit and is killed", "gpu", gpuID, "err", err)
			proc.Signal(syscall.SIGKILL, p.PID)
		}
	}
	for p.alive() && ctx.Err() == nil {
		time.Sleep(mpsPollInterval)
	}
	if p.alive() {
		proc.Signal(syscall.SIGKILL, p.PID)
	}
	m.mu.Lock()
	delete(m.running, gpuID)
	m.mu.Unlock()
	err := os.RemoveAll(m.daemonDir(gpuID))
	if p.Shm != "" {
		err = errors.Join(err, os.RemoveAll(filepath.Dir(p.Shm)))
	}
	if err != nil {
		m.log.Warn("cannot remove the directory of an MPS daemon", "err", err)
	}
}

// grant adds to a the MPS settings of a part (one task member's allocation). A process can connect to only one daemon,
// so a part with shares on several GPUs is time-sliced instead.
func (m *mpsManager) grant(a *driver.Access, r *partRecord) {
	if !m.enabled() || r.TimeSliced || len(r.gpuIDs()) != 1 {
		return
	}
	milli, mem := 0, int64(0)
	for _, p := range r.Slices {
		if p.Mode != gpu.ModeShared {
			return
		}
		milli += p.Share.Milli
		mem += p.Share.MemMiB
	}
	id := r.Slices[0].GPUID
	a.MPS = &driver.MPS{Control: m.program, Pipe: m.pipeDir(id), Shm: cmp.Or(m.get(id).Shm, "/dev/shm")}
	a.Mounts = []string{a.MPS.Pipe}
	a.Env = append(a.Env, "CUDA_MPS_PIPE_DIRECTORY="+a.MPS.Pipe, "CUDA_MPS_ACTIVE_THREAD_PERCENTAGE="+strconv.Itoa(max(milli/10, 1)))
	if mem > 0 { // The daemon sees only one GPU, so that is device 0.
		a.Env = append(a.Env, fmt.Sprintf("CUDA_MPS_PINNED_DEVICE_MEM_LIMIT=0=%dM", mem))
	}
}

// stopUnusedMPS stops the daemons on a part's GPUs that no share needs any more.
func (d *Driver) stopUnusedMPS(r *partRecord) {
	for _, id := range r.gpuIDs() {
		if !d.parts.onGPU(id).needsMPS() {
			d.mps.stop(id)
		}
	}
}
