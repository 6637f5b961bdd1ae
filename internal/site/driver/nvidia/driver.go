package nvidia

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"log/slog"
	"os"
	"path"
	"path/filepath"
	"strconv"
	"strings"
	"sync"
	"time"

	"github.com/gpupool/gpupool/internal/core/gpu"
	"github.com/gpupool/gpupool/internal/core/work"
	"github.com/gpupool/gpupool/internal/site/driver"
	"github.com/gpupool/gpupool/internal/site/driver/nvidia/protocol"
)

// Options of a Driver.
type Options struct {
	Dir     string        // for its files; it alone uses it
	Helper  []string      // the program, with its arguments, that runs nvmlhelper.Main
	Env     []string      // for the helper, beside this process's own
	Timeout time.Duration // of one call to NVML, default 10 s; MIG steps may take three times as long, a mode change six times
	Host    string        // the name of this machine in the pool; default its host name
	Adopt   []string      // GPUs, by index or UUID, to take over with what idles on them
	Exclude []string      // GPUs to leave alone
	MPS     MPS
	DCGM    string                         // URL of dcgm-exporter's metrics; "" = none
	Lock    bool                           // only root and who holds a GPU may open its device files; see lockout.go
	RunsAs  func(tenant string) *work.User // whom a tenant's programs run as, unless a part says; nil = root
	Root    string                         // where /dev and what /proc says of the machine are; "" = /. For tests
	Log     *slog.Logger
	// NoCheckpoint is why CUDA checkpointing does not work on this machine; empty if it does. The
	// caller probes that, and the driver reports it as a capability of each GPU.
	NoCheckpoint string
	// OwnCheckpoint says that the administrator has configured a checkpoint command, which may work
	// on drivers that are too old for gpupool's own.
	OwnCheckpoint bool
	// Ignore lists programs, as patterns of path.Match, that do not count as users of a GPU.
	// A desktop's programs need not be listed.
	Ignore []string
}

// Driver is a driver.Driver over the GPUs of this machine.
type Driver struct {
	o     Options
	lib   library
	parts partTable
	locks locks // of owners ("owner 17.1.0") and of GPUs (their UUIDs)
	boot  string
	mps   *daemons

	version protocol.Versions
	count   int  // of GPUs that NVML counts, including those that cannot be identified
	wsl     bool // the machine is WSL2

	saving     sync.Mutex // of machine.json
	lockingOut sync.Mutex // of the device files' lists

	mu     sync.Mutex // of all below
	closed bool
	host   machine
	cards  map[string]*card // by UUID, those of host
	health health

	denied      bool                  // NVML has refused a MIG call for lack of privileges
	migFailures map[string]migFailure // by model key
	announced   map[string]gpu.Model  // as last reported, by key
}

// machine is what stays the same about this machine, in machine.json: a host that comes
// back with other figures is another host to the pool.
type machine struct {
	Name     string  `json:"name"`
	CPUMilli int64   `json:"cpu_milli"`
	MemMiB   int64   `json:"memory_mib"`
	GPUs     []known `json:"gpus"`
}

// known is a GPU that was seen once.
type known struct {
	UUID    string    `json:"uuid"`
	Name    string    `json:"name"`
	Given   bool      `json:"given"` // gpupool has used it; only earlier releases read this
	Model   gpu.Model `json:"model"`
	Settled bool      `json:"settled"` // its MIG geometry is the driver's own
}

// card is a GPU and what is known of it now.
type card struct {
	known
	at          protocol.GPUInfo // zero until it was seen
	why         string           // why it may not be used though it is there; "" = it may
	absent      bool             // the driver does not list it
	static      bool             // it had only others' MIG instances at the start, and still has some (layout.go)
	peers       []string         // UUIDs of its NVLink peers
	noLinks     string           // why it has none
	geo         *gpu.Geometry
	last        *protocol.GPUState
	failed      int // looks in a row
	retry       time.Time
	fault       string      // of the last look, when it failed
	lost        bool        // that fault is NVML_ERROR_GPU_IS_LOST
	odd         string      // what is strange about it now
	others      string      // whose programs use it beside gpupool's, and
	othersUntil time.Time   // until when that is taken to be so
	logged      gpu.Verdict // the verdict that the log has last been told of
	migUsed     time.Time   // when it last had a slice, if gpupool enabled MIG; guarded by the GPU's lock
	hotSince    time.Time   // clocks are held down by the hardware
}

// New finds the GPUs of this machine and what was made on them before. It fails with
// ErrNone where there are none.
func New(ctx context.Context, o Options) (*Driver, error) {
	lib, err := o.library()
	if err != nil {
		return nil, err
	}
	return open(ctx, o, lib)
}

// library checks the options and returns the NVML helper that they describe.
func (o Options) library() (library, error) {
	if !Built {
		return nil, protocol.ErrNotBuilt
	}
	if len(o.Helper) == 0 {
		return nil, errors.New("the NVIDIA driver needs the command of its helper")
	}
	for _, pattern := range o.Ignore {
		if _, err := path.Match(pattern, ""); err != nil || pattern == "" || strings.Contains(pattern, "/") {
			return nil, fmt.Errorf("nvidia.ignore_processes: expected a program name without a directory, such as Xorg or kwin_*, got %q", pattern)
		}
	}
	o.Timeout = cmp.Or(o.Timeout, 10*time.Second)
	return &helper{o: o}, nil
}

func newDriver(o Options, lib library) *Driver {
	wsl := exists(o.Root, wslNode) && !exists(o.Root, "/dev/nvidiactl")
	o.MPS.Off = o.MPS.Off || wsl
	return &Driver{o: o, lib: lib, wsl: wsl, cards: map[string]*card{}, migFailures: map[string]migFailure{}, announced: map[string]gpu.Model{}}
}

// open is New over any library.
func open(ctx context.Context, o Options, lib library) (*Driver, error) {
	d := newDriver(o, lib)
	err := d.prepare()
	if err == nil {
		err = d.discover(ctx)
	}
	if err == nil {
		err = d.claim(ctx)
	}
	if err == nil && o.Lock {
		err = errors.Join(lockForBoot(o.Root), d.lockOut())
	} else if err == nil && os.Geteuid() == 0 {
		err = Unlock(o.Root)
	}
	if err != nil {
		lib.close()
		return nil, err
	}
	return d, nil
}

// prepare reads what is kept.
func (d *Driver) prepare() (err error) {
	d.parts.dir = d.o.Dir
	if err := prepareDir(d.o.Dir); err != nil {
		return err
	}
	if d.boot, err = bootID(d.o.Root); err != nil {
		return err
	}
	records, err := readRecords(d.o.Dir)
	if err != nil {
		return err
	}
	d.parts.reset(records)
	for _, r := range d.parts.all() {
		if r.Boot != d.boot { // the machine was started since: nothing of it stands
			d.o.Log.Info("slices from before the last reboot are gone", "part", r.Owner.String())
			if err := d.parts.remove(r.Owner); err != nil {
				return err
			}
		}
	}
	name := filepath.Join(d.o.Dir, "machine.json")
	if err = getFile(name, &d.host); err != nil && !errors.Is(err, os.ErrNotExist) {
		return err
	}
	if err := d.health.load(filepath.Join(d.o.Dir, "health.json"), d.boot); err != nil {
		return err
	}
	if d.mps, err = openMPS(d.o.MPS, filepath.Join(d.o.Dir, "mps"), d.o.Log); err != nil {
		return err
	}
	return d.measure()
}

// Again reads anew what is kept: another server over the same folder may have led until now.
func (d *Driver) Again() error {
	now := &Driver{o: d.o}
	if err := now.prepare(); err != nil {
		return err
	}
	d.mps.mu.Lock()
	d.mps.running = now.mps.running
	d.mps.mu.Unlock()
	d.mu.Lock()
	defer d.mu.Unlock()
	d.parts.reset(now.parts.records)
	d.health = now.health
	for _, k := range now.host.GPUs {
		if c := d.cards[k.UUID]; c != nil { // MIG mode may have been switched on, which settles the geometry
			c.known, c.geo = k, gpu.NewGeometry(k.Model)
			c.static = c.static && !d.parts.on(k.UUID).hasOwnInstance()
		}
	}
	return nil
}

// measure compares the machine with what it was. Small differences come with a new
// kernel and are no other machine.
func (d *Driver) measure() error {
	cpu, mem, err := resources(d.o.Root)
	if err != nil {
		return err
	}
	if d.host.Name = cmp.Or(d.o.Host, d.host.Name); d.host.Name == "" {
		if d.host.Name, err = os.Hostname(); err != nil {
			return err
		}
	}
	if !near(d.host.CPUMilli, cpu) || !near(d.host.MemMiB, mem) {
		d.host.CPUMilli, d.host.MemMiB = cpu, mem
	}
	return nil
}

func near(was, is int64) bool { return is >= was-was/20 && is <= was+was/20 }

func pids(ps []protocol.Process) string {
	var out []string
	for _, p := range ps[:min(len(ps), 8)] {
		out = append(out, strconv.Itoa(p.PID))
	}
	return "pid " + strings.Join(out, ", ")
}

// enter checks what every call does.
func (d *Driver) enter(ctx context.Context, host string) error {
	if err := ctx.Err(); err != nil {
		return err
	}
	d.mu.Lock()
	defer d.mu.Unlock()
	switch {
	case d.closed:
		return driver.Errorf(driver.ErrForbidden, "the NVIDIA driver is closed")
	case host != "" && host != d.host.Name:
		return driver.Errorf(driver.ErrNoDevice, "this driver manages host %s, not %s", d.host.Name, host)
	}
	return nil
}

// Close implements driver.Driver.
func (d *Driver) Close() error {
	d.mu.Lock()
	was := d.closed
	d.closed = true
	d.mu.Unlock()
	if !was {
		d.lib.close()
	}
	return nil
}
