// Package doctor checks whether gpupool can run on a machine or a Kubernetes cluster. Each check ends as ok, warn,
// fail or skip, with one sentence and the commands that fix it. The default checks change nothing, except that
// System.Disk writes and removes a small file in the data directory.
//
// Files, commands and NVML are injected, so that tests run against fixtures.
package doctor

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"

	"github.com/gpupool/gpupool/internal/core/gpu"
)

// Level is the outcome of a check.
type Level string

// The levels, from best to worst. Skip means that the check does not apply.
const (
	OK   Level = "ok"
	Skip Level = "skip"
	Warn Level = "warn"
	Fail Level = "fail"
)

// Effect names the feature that is unavailable while a check fails.
type Effect string

// The effects, most severe first.
const (
	BlocksStart      Effect = "start"      // gpupool does not start
	RisksJournal     Effect = "journal"    // it starts, but its journal is not safe
	BlocksGPUs       Effect = "gpus"       // no real GPU can be used
	BlocksMIG        Effect = "mig"        // MIG cannot be used
	BlocksContainers Effect = "containers" // tasks cannot run in containers
	Degraded         Effect = "limits"     // a feature is degraded
)

// Result is the outcome of one check.
type Result struct {
	Group        string   `json:"group"`
	Check        string   `json:"check"`
	Level        Level    `json:"level"`
	Text         string   `json:"text"`             // one sentence
	Fix          []string `json:"fix,omitempty"`    // commands that fix it, in order
	Detail       []string `json:"detail,omitempty"` // shown with --verbose, such as a line for each GPU
	Effect       Effect   `json:"effect,omitempty"` // set for warn and fail
	SafeToExport bool     `json:"-"`                // Text names no user, host or UUID, so Export includes it
	ExportedText string   `json:"-"`                // what Export says instead of a Text that is not safe

	untested bool // a step of --run that this machine allows, but that could not run now
}

// Report holds the results of all checks.
type Report struct {
	Results []Result `json:"results"`
	Passed  int      `json:"ok"`
	Warned  int      `json:"warn"`
	Failed  int      `json:"fail"`
	Skipped int      `json:"skip"`
	Verdict string   `json:"verdict"` // one sentence on whether gpupool would work here
	GPUs    []GPU    `json:"gpus,omitempty"`

	RAMMiB     int64    `json:"ram_mib,omitempty"`      // of the machine
	FreeRAMMiB int64    `json:"free_ram_mib,omitempty"` // what this process may still use, within the limits of its cgroups
	Driver     string   `json:"driver,omitempty"`
	Figures    []Figure `json:"figures,omitempty"` // measured by --run

	MockConfig string `json:"-"` // copy of Hardware.Report, for Export
}

// Hardware is the GPU inventory that the driver reports.
type Hardware struct {
	Driver string `json:"driver"` // such as 570.124.06
	Source string `json:"source"` // "NVML" or "nvidia-smi"
	GPUs   []GPU  `json:"gpus"`
	Report string `json:"-"` // the machine as a configuration of the NVML mock, without user data
}

// GPU describes one device. Unknown fields are empty.
type GPU struct {
	Index         int    `json:"index"`
	Minor         int    `json:"minor"` // of /dev/nvidiaN
	Name          string `json:"name"`  // such as NVIDIA H100 80GB HBM3
	UUID          string `json:"uuid"`
	MemoryMiB     int64  `json:"memory_mib"`       // 0: unknown
	MIG           string `json:"mig"`              // "on", "off", or "none" where the board has no MIG
	MIGPending    string `json:"mig_pending"`      // the mode after the next reset; same values as MIG
	Instances     int    `json:"instances"`        // existing MIG GPU instances
	Persistence   string `json:"persistence"`      // "on", "off"
	ECC           string `json:"ecc"`              // "on", "off", "none"
	FabricProblem string `json:"fabric,omitempty"` // why it has not joined its NVLink fabric
	OtherPrograms string `json:"-"`                // the processes for which it is cordoned, with their users
	Recovery      string `json:"recovery"`         // the driver's recovery action: "none", "reset", "reboot", "drain_p2p", "drain_and_reset", ...

	// These are known only from NVML.
	Model        string           `json:"model,omitempty"`   // as gpupool names it, such as H100-80GB
	Problem      string           `json:"problem,omitempty"` // why it could not be queried
	Capabilities gpu.Capabilities `json:"capabilities"`
	NVLinkPeers  []int            `json:"nvlink_peers,omitempty"`
	Unified      bool             `json:"unified,omitempty"`      // its memory is the host's
	HeavilyUsed  bool             `json:"heavily_used,omitempty"` // it has more load than a desktop causes
}

// ErrNoNVML is returned by Options.Hardware if this binary was built without NVML.
var ErrNoNVML = errors.New("this gpupool was built without NVML (CGO_ENABLED=0)")

// Options holds the inputs of the host checks.
type Options struct {
	System   System
	Hardware func(context.Context) (Hardware, error)                       // queries NVML; may be nil
	Data     string                                                        // data directory
	Listen   string                                                        // the server's listen address
	Redis    func(context.Context) (where string, risks []string, e error) // checks Redis's durability; nil if the journal is a file
	Server   func(context.Context) (url string, e error)                   // pings the server that uses Data; nil if none ever has
	Journal  func(context.Context, string) error                           // verifies a journal file that no server has open

	ExcludedGPUs []string // nvidia.exclude
}

type check struct {
	group, name string
	run         func(*hostChecker) Result
}

func checks() []check {
	const gpus, sharing, containers, machine, pool = "GPUs", "Sharing", "Containers", "Machine", "gpupool"
	return []check{
		{gpus, "module", (*hostChecker).checkKernelModule},
		{gpus, "library", (*hostChecker).checkNVML},
		{gpus, "driver", (*hostChecker).checkDriverVersion},
		{gpus, "nodes", (*hostChecker).checkDeviceNodes},
		{gpus, "health", (*hostChecker).checkHealth},
		{gpus, "fabric", (*hostChecker).checkFabric},
		{gpus, "persistence", (*hostChecker).checkPersistenceMode},
		{gpus, "allocation", (*hostChecker).checkAllocation},
		{gpus, "queries", (*hostChecker).checkQueries},
		{gpus, "nvlink", (*hostChecker).checkNVLink},
		{gpus, "display", (*hostChecker).checkDisplayCard},
		{sharing, "mig", (*hostChecker).checkMIG},
		{sharing, "mig-clients", (*hostChecker).checkMIGClients},
		{sharing, "mig-nodes", (*hostChecker).checkMIGNodes},
		{sharing, "mps", (*hostChecker).checkMPS},
		{sharing, "park", (*hostChecker).checkParking},
		{containers, "podman", (*hostChecker).checkPodman},
		{containers, "runtime", (*hostChecker).checkOCIRuntime},
		{containers, "cdi", (*hostChecker).checkCDI},
		{containers, "visible-devices", (*hostChecker).checkVisibleDevices},
		{machine, "rights", (*hostChecker).checkPrivileges},
		{machine, "cgroup", (*hostChecker).checkCgroup},
		{machine, "zfs", (*hostChecker).checkZFS},
		{machine, "clock", (*hostChecker).checkClock},
		{machine, "files", (*hostChecker).checkFileLimit},
		{pool, "data", (*hostChecker).checkDataDir},
		{pool, "disk", (*hostChecker).checkDisk},
		{pool, "server", (*hostChecker).checkServer},
		{pool, "port", (*hostChecker).checkPort},
		{pool, "journal", (*hostChecker).checkJournal},
		{pool, "redis", (*hostChecker).checkRedis},
	}
}

// Examine runs the host checks in order.
func Examine(ctx context.Context, o Options) Report {
	e := newHostChecker(ctx, o)
	r := Report{GPUs: e.gpus, Driver: e.driverVersion(), MockConfig: e.hardware.Report}
	r.RAMMiB, r.FreeRAMMiB = e.hostMemoryMiB()
	for _, c := range checks() {
		r.add(c.group, c.name, c.run(e))
	}
	r.Verdict = verdict(r.Results, e)
	return r
}

// add records and counts the result of a check.
func (r *Report) add(group, check string, x Result) {
	x.Group, x.Check = group, check
	switch x.Level {
	case OK:
		r.Passed++
	case Warn:
		r.Warned++
	case Fail:
		r.Failed++
	case Skip:
		r.Skipped++
	}
	r.Results = append(r.Results, x)
}

// AddStep records a step that the caller has run itself, beside those of AddSmokeTest.
func (r *Report) AddStep(name string, x Result) {
	if x.Level == Warn || x.Level == Fail {
		x.Effect = Degraded
	}
	r.add("run", name, x)
}

// ExitCode returns the process exit code: 1 if any check failed.
func (r Report) ExitCode() int {
	if r.Failed > 0 {
		return 1
	}
	return 0
}

// verdict summarizes the results by their most severe failure.
func verdict(rs []Result, e *hostChecker) string {
	bad := map[Effect]bool{}
	for _, r := range rs {
		if r.Level == Fail {
			bad[r.Effect] = true
		}
	}
	gpus := "GPU"
	if n := len(e.managedGPUs()); n > 1 {
		gpus = plural(n, "GPU")
	}
	switch {
	case bad[BlocksStart]:
		return "gpupool would not start here"
	case bad[RisksJournal]:
		return "gpupool would start here, but its journal is not safe in that Redis"
	case bad[BlocksGPUs]:
		return "gpupool would run here with fake GPUs only"
	case len(e.gpus) > 0 && !slices.ContainsFunc(e.gpus, GPU.usable):
		return "gpupool would start here, but no GPU could run a task"
	case len(e.gpus) > 0 && !slices.ContainsFunc(e.gpus, func(g GPU) bool { return g.OtherPrograms == "" }):
		return "gpupool would serve models here, but jobs would wait for other programs to leave the " + gpus
	case bad[BlocksContainers]:
		return "gpupool would schedule the " + gpus + " here, without containers"
	}
	return "gpupool would schedule the " + gpus + " here"
}

func ok(format string, args ...any) Result {
	return Result{Level: OK, Text: fmt.Sprintf(format, args...)}
}

func skip(format string, args ...any) Result {
	return Result{Level: Skip, Text: fmt.Sprintf(format, args...)}
}

func warn(format string, args ...any) Result {
	return Result{Level: Warn, Effect: Degraded, Text: fmt.Sprintf(format, args...)}
}

func fail(effect Effect, format string, args ...any) Result {
	return Result{Level: Fail, Effect: effect, Text: fmt.Sprintf(format, args...)}
}

func (r Result) withFix(cmds ...string) Result {
	r.Fix = append(r.Fix, cmds...)
	return r
}

func (r Result) withDetail(lines ...string) Result {
	r.Detail = append(r.Detail, lines...)
	return r
}

func plural(n int, noun string) string {
	if n == 1 {
		return "1 " + noun
	}
	return fmt.Sprintf("%d %ss", n, noun)
}

func firstLine(s string) string {
	first, _, _ := strings.Cut(strings.TrimSpace(s), "\n")
	return strings.TrimSpace(first)
}

// brief returns the first line of an error.
func brief(err error) string { return firstLine(err.Error()) }
