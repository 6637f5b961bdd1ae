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
	"github.com/gpupool/gpupool/internal/site/driver"
	"github.com/gpupool/gpupool/internal/site/driver/nvidia/protocol"
)

// Options configures a Driver.
type Options struct {
	Dir     string        // state directory, owned by the driver
	Helper  []string      // the program, with its arguments, that runs nvmlhelper.Main
	Env     []string      // additional environment of the helper
	Timeout time.Duration // for one NVML call; default 10 s, tripled for MIG instances and sixfold for a mode change
	Host    string        // the name of this machine in the pool; default its host name
	Adopt   []string      // GPUs, by index or UUID, whose idle foreign (not gpupool's) MIG instances are destroyed
	Exclude []string      // GPUs to leave alone
	KeepMIG bool          // change no GPU's MIG mode or instances
	MPS     MPS
	DCGM    string // URL of dcgm-exporter's metrics; "" = none
	Lock    bool   // restrict a GPU's device nodes to root and its holders; see deviceacl.go
	Root    string // prefix of /dev and of the machine-wide files in /proc, for tests
	Log     *slog.Logger
	// NoCheckpointReason is why CUDA checkpointing does not work on this machine; empty if it does. The
	// caller probes that, and the driver reports it as a capability of each GPU.
	NoCheckpointReason string
	// HasCheckpointCommand is set if the administrator has configured a checkpoint command, which may work on drivers
	// that are too old for the built-in one.
	HasCheckpointCommand bool
	// Ignore lists programs, as patterns of path.Match, that do not count as users of a GPU.
	// A desktop's programs need not be listed.
	Ignore []string
}

// Driver is a driver.Driver over the GPUs of this machine.
// It calls NVML through a separate process, the helper.
type Driver struct {
	opts   Options
	nvml   nvmlClient
	parts  partTable  // the allocations, one part per task member
	locks  keyedMutex // keyed by owner ("owner 17.1.0") or GPU UUID
	bootID string
	mps    *mpsManager

	version  protocol.Versions
	gpuCount int     // as NVML reports it, including GPUs that cannot be identified
	gpus     []*card // the values of cards, in the order of host.GPUs
	wsl      bool    // the machine is WSL2

	saveMu sync.Mutex // serializes writes of machine.json and health.json
	aclMu  sync.Mutex // serializes updates of the device nodes' ACLs

	mu     sync.Mutex // guards the fields below
	closed bool
	host   machineRecord
	cards  map[string]*card // by UUID, one for each of host.GPUs
	health health

	migDenied      bool                  // NVML has refused a MIG call for lack of privileges
	migFailures    map[string]migFailure // by model key
	reportedModels map[string]gpu.Model  // as last reported, by key
}

// machineRecord is the content of machine.json. It keeps the reported hardware stable across restarts, because the
// scheduler treats a host whose resources have changed as a different host.
type machineRecord struct {
	Name     string      `json:"name"`
	CPUMilli int64       `json:"cpu_milli"`
	MemMiB   int64       `json:"memory_mib"`
	GPUs     []gpuRecord `json:"gpus"`
	// Forgotten has the UUIDs of former GPUs that the configuration still names, so that those are not taken for typos.
	Forgotten []string `json:"forgotten,omitempty"`
}

// gpuRecord is the persistent record of a discovered GPU. The JSON keys are persisted; do not rename them.
type gpuRecord struct {
	UUID             string    `json:"uuid"`
	Name             string    `json:"name"`
	PCI              string    `json:"pci,omitempty"` // where it was last seen
	Model            gpu.Model `json:"model"`
	GeometryFromNVML bool      `json:"settled"` // the MIG geometry comes from NVML, not from the built-in table
}

// card is the runtime state of a physical GPU.
type card struct {
	gpuRecord
	info              protocol.GPUInfo // zero if the GPU is absent
	disabledReason    string           // why the GPU must not be used; empty if it may
	disabledRemedy    string
	excluded          bool     // by the configuration, which disabledReason then says
	absent            bool     // NVML no longer lists it
	staticLayout      bool     // it had only foreign MIG instances at start-up, and still has some (layout.go)
	peers             []string // UUIDs of its NVLink peers
	noNVLinkReason    string   // why it has no peers
	geometry          *gpu.Geometry
	state             *protocol.GPUState
	queryFailures     int // consecutive failures
	queryBackoffUntil time.Time
	queryError        string    // error of the last poll, if it failed
	lost              bool      // that error is NVML_ERROR_GPU_IS_LOST
	cordonReason      string    // from the last reconcile
	foreignUse        string    // describes the processes that gpupool did not start
	foreignUntil      time.Time // when the cordon for these processes ends
	foreignPeakMiB    int64     // the most that they have held lately; guarded by the GPU's lock
	foreignPeakAt     time.Time
	foreignMiB        int64 // foreignPeakMiB, if they are the cordonReason
	loggedVerdict     gpu.Verdict
	migLastUsed       time.Time // when it last had a slice, if gpupool enabled MIG; guarded by the GPU's lock
	slowdownSince     time.Time // start of the current hardware slowdown
}

// New discovers the machine's GPUs and recovers existing allocations. It returns ErrNoGPU if there is no GPU.
func New(ctx context.Context, o Options) (*Driver, error) {
	lib, err := o.newHelper()
	if err != nil {
		return nil, err
	}
	return open(ctx, o, lib)
}

// newHelper checks the options and returns the NVML helper that they describe.
func (o Options) newHelper() (nvmlClient, error) {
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
	return &helper{opts: o}, nil
}

func newDriver(o Options, lib nvmlClient) *Driver {
	wsl := exists(o.Root, wslNode) && !exists(o.Root, "/dev/nvidiactl")
	o.MPS.Off = o.MPS.Off || wsl
	return &Driver{
		opts:           o,
		nvml:           lib,
		wsl:            wsl,
		cards:          map[string]*card{},
		migFailures:    map[string]migFailure{},
		reportedModels: map[string]gpu.Model{},
	}
}

// open is New with a given NVML client, which tests replace.
func open(ctx context.Context, o Options, lib nvmlClient) (*Driver, error) {
	d := newDriver(o, lib)
	err := d.loadState()
	if err == nil {
		err = d.discover(ctx)
	}
	if err == nil {
		err = d.claimGPUs(ctx)
	}
	if err == nil && o.Lock {
		err = errors.Join(writeModprobeConfig(o.Root), d.syncDeviceACLs())
	} else if err == nil && os.Geteuid() == 0 {
		err = Unlock(o.Root) // An earlier run with Lock may have restricted the device nodes.
	}
	if err != nil {
		lib.close()
		return nil, err
	}
	return d, nil
}

// loadState loads the state directory.
func (d *Driver) loadState() (err error) {
	d.parts.dir = d.opts.Dir
	if err := prepareDir(d.opts.Dir); err != nil {
		return err
	}
	d.bootID, err = bootID(d.opts.Root)
	if err != nil {
		return err
	}
	records, err := readRecords(d.opts.Dir)
	if err != nil {
		return err
	}
	d.parts.reset(records)
	for _, r := range d.parts.all() {
		if r.Boot != d.bootID { // No allocation survives a reboot.
			d.opts.Log.Info("slices from before the last reboot are gone", "part", r.Owner.String())
			if err := d.parts.remove(r.Owner); err != nil {
				return err
			}
		}
	}
	name := filepath.Join(d.opts.Dir, "machine.json")
	err = readJSON(name, &d.host)
	if err != nil && !errors.Is(err, os.ErrNotExist) {
		return err
	}
	if err := d.health.load(filepath.Join(d.opts.Dir, "health.json"), d.bootID); err != nil {
		return err
	}
	d.mps, err = openMPS(d.opts.MPS, filepath.Join(d.opts.Dir, "mps"), d.opts.Log)
	if err != nil {
		return err
	}
	return d.measureHost()
}

// Reload reloads the state directory after a failover, because the previous leader may have changed it.
func (d *Driver) Reload() error {
	stored := &Driver{opts: d.opts}
	if err := stored.loadState(); err != nil {
		return err
	}
	d.mps.mu.Lock()
	d.mps.running = stored.mps.running
	d.mps.mu.Unlock()
	d.mu.Lock()
	defer d.mu.Unlock()
	d.parts.reset(stored.parts.records)
	d.health = stored.health
	for _, k := range stored.host.GPUs {
		if c := d.cards[k.UUID]; c != nil { // The leader may have learned the MIG geometry.
			c.gpuRecord = k
			c.geometry = gpu.NewGeometry(k.Model)
			c.staticLayout = c.staticLayout && !d.parts.onGPU(k.UUID).hasOwnInstance()
		}
	}
	return nil
}

// measureHost updates the host's name, CPUs and memory. It ignores small differences, such as a kernel upgrade causes.
func (d *Driver) measureHost() error {
	cpu, mem, err := hostResources(d.opts.Root)
	if err != nil {
		return err
	}
	d.host.Name = cmp.Or(d.opts.Host, d.host.Name)
	if d.host.Name == "" {
		d.host.Name, err = os.Hostname()
		if err != nil {
			return err
		}
	}
	if !within5Percent(d.host.CPUMilli, cpu) || !within5Percent(d.host.MemMiB, mem) {
		d.host.CPUMilli, d.host.MemMiB = cpu, mem
	}
	return nil
}

func within5Percent(old, current int64) bool { return current >= old-old/20 && current <= old+old/20 }

func formatPIDs(ps []protocol.Process) string {
	var out []string
	for _, p := range ps[:min(len(ps), 8)] {
		out = append(out, strconv.Itoa(p.PID))
	}
	return "pid " + strings.Join(out, ", ")
}

// checkCall fails if ctx has ended, the driver is closed, or host names another machine.
func (d *Driver) checkCall(ctx context.Context, host string) error {
	if err := ctx.Err(); err != nil {
		return err
	}
	d.mu.Lock()
	defer d.mu.Unlock()
	switch {
	case d.closed:
		return driver.ErrForbidden.Errorf("the NVIDIA driver is closed")
	case host != "" && host != d.host.Name:
		return driver.ErrNoDevice.Errorf("this driver manages host %s, not %s", d.host.Name, host)
	}
	return nil
}

// Close implements driver.Driver.
func (d *Driver) Close() error {
	d.mu.Lock()
	wasClosed := d.closed
	d.closed = true
	d.mu.Unlock()
	if !wasClosed {
		d.nvml.close()
	}
	return nil
}
