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

// MPS says how shares of a GPU are kept apart.
type MPS struct {
	Off     bool   // time slices, even where MPS could be used
	Program string // default nvidia-cuda-mps-control, where it is in PATH
	Dir     string // of pipes and logs; default the driver's folder. Other users' programs must be able to enter it
	// PrivateShm gives each daemon a /dev/shm of its own, where all clients run in containers. Otherwise
	// daemons use the host's, which containers that are clients must then mount.
	PrivateShm bool
}

// daemons are the MPS control daemons, one for each GPU with shares. They outlive this
// process, as the programs do that use them.
type daemons struct {
	program string // "" = there is none: time slices
	missing string // why there is none
	dir     string
	private bool // MPS.PrivateShm
	log     *slog.Logger

	mu      sync.Mutex
	running map[string]daemon // by GPU
}

// daemon is a process that was started, in daemon.json.
type daemon struct {
	GPU     string `json:"gpu"`
	PID     int    `json:"pid"`
	Started uint64 `json:"started"`       // ticks since the machine was: a number is used again
	Shm     string `json:"shm,omitempty"` // the directory that is its /dev/shm; "" = the host's
}

func (p daemon) alive() bool { return p.PID > 0 && started(p.PID) == p.Started && p.Started > 0 }

// socketMax is what the name of a Unix socket may be long.
const socketMax = 107

// openMPS finds the program, and the daemons that an earlier run started.
func openMPS(o MPS, dir string, log *slog.Logger) (*daemons, error) {
	m := &daemons{dir: cmp.Or(o.Dir, dir), private: o.PrivateShm && os.Geteuid() == 0, log: log, running: map[string]daemon{}}
	o.Program = cmp.Or(o.Program, "nvidia-cuda-mps-control")
	switch path, err := exec.LookPath(o.Program); {
	case o.Off:
		m.missing = "nvidia.sharing is time-slices"
	case err != nil:
		m.missing = filepath.Base(o.Program) + " is not installed"
		log.Info("fractional GPUs are time-sliced, without MPS's limits on memory and compute", "why", err)
	default:
		m.program = path
	}
	names, err := filepath.Glob(filepath.Join(m.dir, "*", "daemon.json"))
	if err != nil {
		return nil, err
	}
	for _, name := range names {
		var p daemon
		if err := getFile(name, &p); err != nil {
			log.Warn("cannot read the state of an MPS daemon; it is restarted when needed", "err", err)
			continue
		}
		if p.alive() {
			m.running[p.GPU] = p
		}
	}
	return m, nil
}

func (m *daemons) on() bool { return m.program != "" }

// folder is where the daemon of a GPU has its pipe and log.
func (m *daemons) folder(gpuID string) string {
	return filepath.Join(m.dir, strings.TrimPrefix(gpuID, "GPU-"))
}

func (m *daemons) pipe(gpuID string) string { return filepath.Join(m.folder(gpuID), "pipe") }

func (m *daemons) env(gpuID string) []string {
	return append(os.Environ(), "CUDA_VISIBLE_DEVICES="+gpuID, "CUDA_MPS_PIPE_DIRECTORY="+m.pipe(gpuID), "CUDA_MPS_LOG_DIRECTORY="+filepath.Join(m.folder(gpuID), "log"))
}

func (m *daemons) known(gpuID string) daemon {
	m.mu.Lock()
	defer m.mu.Unlock()
	return m.running[gpuID]
}

func (m *daemons) set(p daemon) error {
	m.mu.Lock()
	m.running[p.GPU] = p
	m.mu.Unlock()
	return putFile(filepath.Join(m.folder(p.GPU), "daemon.json"), p)
}

// start lets the daemon of a GPU run. The caller holds the GPU's lock.
func (m *daemons) start(ctx context.Context, gpuID string) error {
	if !m.on() {
		return nil
	}
	old := m.known(gpuID)
	if old.alive() {
		return nil
	}
	if old.PID != 0 {
		m.log.Warn("an MPS daemon exited, and its clients lost their GPU; restarting it", "gpu", gpuID, "pid", old.PID)
	}
	if n := len(m.pipe(gpuID)) + len("/control_lock"); n > socketMax {
		return driver.Errorf(driver.ErrHardware, "the MPS pipe directory %s is too long for a socket path: use a shorter data directory", m.pipe(gpuID))
	}
	err := os.MkdirAll(m.pipe(gpuID), 0o711) //nolint:gosec // other users' programs must find the pipe; first, as what is above must be open to them too
	if err == nil {
		err = os.MkdirAll(filepath.Join(m.folder(gpuID), "log"), 0o700)
	}
	if err != nil {
		return fmt.Errorf("cannot create the MPS directory: %w", err)
	}
	if p, is := m.orphan(gpuID); is {
		return m.set(p)
	}
	out, err := os.OpenFile(filepath.Join(m.folder(gpuID), "log", "daemon.out"), os.O_CREATE|os.O_WRONLY|os.O_APPEND, 0o600)
	if err != nil {
		return err
	}
	defer out.Close()
	c, shm, err := m.command(old.Shm)
	if err == nil {
		c.Env, c.Stdout, c.Stderr, c.SysProcAttr = append(m.env(gpuID), shmVar+"="+shm), out, out, &syscall.SysProcAttr{Setsid: true}
		err = c.Start()
	}
	if err != nil {
		return fmt.Errorf("cannot start the MPS daemon: %w", err)
	}
	p := daemon{GPU: gpuID, PID: c.Process.Pid, Started: started(c.Process.Pid), Shm: shm}
	go c.Wait() //nolint:errcheck // only so that no dead process is left; whether it lives is asked of the kernel
	if err := m.set(p); err != nil {
		return err
	}
	return m.ready(ctx, p)
}

// command returns the daemon's command, and the directory that it will see as /dev/shm. shm is that of its
// predecessor, which running containers have mounted.
func (m *daemons) command(shm string) (*exec.Cmd, string, error) {
	if !m.private {
		return exec.Command(m.program, "-f"), "", nil //nolint:noctx // it outlives the call, and this process
	}
	if shm == "" {
		parent, err := os.MkdirTemp("/dev/shm", "gpupool-mps-") // closed to all but root
		if err != nil {
			return nil, "", err
		}
		shm = filepath.Join(parent, "shm")
		if err := errors.Join(os.Mkdir(shm, 0o700), os.Chmod(shm, os.ModeSticky|0o777)); err != nil {
			return nil, "", err
		}
	}
	const script = `mount --bind "$1" /dev/shm && exec "$2" -f`
	return exec.Command("unshare", "--mount", "sh", "-c", script, "sh", shm, m.program), shm, nil //nolint:noctx // as above
}

// shmVar tells orphan which directory a daemon has as its /dev/shm.
const shmVar = "GPUPOOL_MPS_SHM"

// orphan finds a daemon that was started just before the server crashed. It goes by the process table,
// because version 535 writes no pid file in the foreground.
func (m *daemons) orphan(gpuID string) (daemon, bool) {
	for _, pid := range proc.All() {
		if !strings.HasSuffix(proc.Read(pid, "cmdline"), filepath.Base(m.program)+"\x00-f\x00") {
			continue
		}
		if uid, known := uidOf(pid); known && int(uid) == os.Geteuid() && environ(pid, "CUDA_MPS_PIPE_DIRECTORY") == m.pipe(gpuID) {
			p := daemon{GPU: gpuID, PID: pid, Started: started(pid), Shm: environ(pid, shmVar)}
			return p, p.alive()
		}
	}
	return daemon{}, false
}

const (
	mpsWait = 10 * time.Second
	mpsLook = 20 * time.Millisecond
)

// ready waits until a daemon answers.
func (m *daemons) ready(ctx context.Context, p daemon) error {
	ctx, cancel := context.WithTimeout(ctx, mpsWait)
	defer cancel()
	for {
		err := m.say(ctx, p.GPU, "get_server_list")
		if err == nil {
			return nil
		}
		if !p.alive() || ctx.Err() != nil {
			return driver.Errorf(driver.ErrHardware, "the MPS daemon of GPU %s does not answer (%v): see %s", p.GPU, err, filepath.Join(m.folder(p.GPU), "log"))
		}
		time.Sleep(mpsLook)
	}
}

// say gives a command to the daemon of a GPU.
func (m *daemons) say(ctx context.Context, gpuID, command string) error {
	c := exec.CommandContext(ctx, m.program)
	c.Env, c.Stdin, c.WaitDelay = m.env(gpuID), strings.NewReader(command+"\n"), time.Second
	out, err := c.CombinedOutput()
	if err != nil {
		return fmt.Errorf("%s: %w: %s", command, err, strings.TrimSpace(string(out)))
	}
	return nil
}

// quit ends the daemon of a GPU that has no share any more.
func (m *daemons) quit(gpuID string) {
	p := m.known(gpuID)
	if p.PID == 0 {
		return
	}
	ctx, cancel := context.WithTimeout(context.Background(), mpsWait)
	defer cancel()
	if p.alive() && m.on() {
		if err := m.say(ctx, gpuID, "quit"); err != nil {
			m.log.Warn("an MPS daemon does not quit and is killed", "gpu", gpuID, "err", err)
			syscall.Kill(p.PID, syscall.SIGKILL) //nolint:errcheck // looked at below
		}
	}
	for p.alive() && ctx.Err() == nil {
		time.Sleep(mpsLook)
	}
	if p.alive() {
		syscall.Kill(p.PID, syscall.SIGKILL) //nolint:errcheck // nothing is left to be done about it
	}
	m.mu.Lock()
	delete(m.running, gpuID)
	m.mu.Unlock()
	err := os.RemoveAll(m.folder(gpuID))
	if p.Shm != "" {
		err = errors.Join(err, os.RemoveAll(filepath.Dir(p.Shm)))
	}
	if err != nil {
		m.log.Warn("cannot remove the directory of an MPS daemon", "err", err)
	}
}

// grant adds what the programs of a part need to share a GPU by MPS. A program speaks
// to one daemon alone, so who has shares of several GPUs takes turns on them.
func (m *daemons) grant(a *driver.Access, r *record) {
	if !m.on() || r.Turns || len(r.on()) != 1 {
		return
	}
	milli, mem := 0, int64(0)
	for _, p := range r.Slices {
		if p.Mode != gpu.ModeShared {
			return
		}
		milli, mem = milli+p.Share.Milli, mem+p.Share.MemMiB
	}
	id := r.Slices[0].GPUID
	a.MPS = &driver.MPS{Control: m.program, Pipe: m.pipe(id), Shm: cmp.Or(m.known(id).Shm, "/dev/shm")}
	a.Mounts = []string{a.MPS.Pipe}
	a.Env = append(a.Env, "CUDA_MPS_PIPE_DIRECTORY="+a.MPS.Pipe, "CUDA_MPS_ACTIVE_THREAD_PERCENTAGE="+strconv.Itoa(max(milli/10, 1)))
	if mem > 0 { // the daemon sees one GPU alone, so to it that is device 0
		a.Env = append(a.Env, fmt.Sprintf("CUDA_MPS_PINNED_DEVICE_MEM_LIMIT=0=%dM", mem))
	}
}

// quitMPS ends the daemons of GPUs on which a part was the last to share.
func (d *Driver) quitMPS(r *record) {
	for _, id := range r.on() {
		if !d.parts.on(id).needsMPS() {
			d.mps.quit(id)
		}
	}
}
