// Package doctor checks whether gpupool can run on a machine or a Kubernetes cluster. Each check ends as
// ok, warn, fail or skip, with one sentence and the commands that fix it. It changes nothing, except
// that System.Disk writes and removes a small file in the data directory.
//
// A run looks at each GPU, each process and each of its open files once. Files, commands and NVML's
// answers are injected, so that tests run against trees of files.
package doctor

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"

	"github.com/gpupool/gpupool/internal/core/gpu"
)

// Level says how a check ended.
type Level string

// The levels, from good to bad; Skip says that there was nothing to look at.
const (
	OK   Level = "ok"
	Skip Level = "skip"
	Warn Level = "warn"
	Fail Level = "fail"
)

// Effect says what does not work while a check fails.
type Effect string

// The effects, from worst to least.
const (
	Start      Effect = "start"      // gpupool does not start
	GPUs       Effect = "gpus"       // no real GPU can be used
	MIG        Effect = "mig"        // MIG cannot be used
	Containers Effect = "containers" // tasks cannot run in containers
	Limits     Effect = "limits"     // something works less well than it could
)

// Result is how one check ended.
type Result struct {
	Group  string   `json:"group"`
	Check  string   `json:"check"`
	Level  Level    `json:"level"`
	Text   string   `json:"text"`             // one sentence
	Fix    []string `json:"fix,omitempty"`    // commands that fix it, in order
	Detail []string `json:"detail,omitempty"` // what else is to know, such as a line for each GPU
	Effect Effect   `json:"effect,omitempty"` // of warn and fail
	Public bool     `json:"-"`                // Text names no user, host or UUID, so Export includes it
}

// Report is all of it.
type Report struct {
	Results []Result `json:"results"`
	Passed  int      `json:"ok"`
	Warned  int      `json:"warn"`
	Failed  int      `json:"fail"`
	Skipped int      `json:"skip"`
	Verdict string   `json:"verdict"` // what gpupool would do here
	GPUs    []GPU    `json:"gpus,omitempty"`

	machine string // Hardware.Report
}

// Hardware is what the driver's own library says.
type Hardware struct {
	Driver string `json:"driver"` // such as 570.124.06
	Source string `json:"source"` // who said it: NVML, nvidia-smi
	GPUs   []GPU  `json:"gpus"`
	Report string `json:"-"` // the machine as a configuration of the NVML mock, without user data
}

// GPU is one of them. What is not known is empty.
type GPU struct {
	Index       int    `json:"index"`
	Minor       int    `json:"minor"` // of /dev/nvidiaN
	Name        string `json:"name"`  // such as NVIDIA H100 80GB HBM3
	UUID        string `json:"uuid"`
	MemoryMiB   int64  `json:"memory_mib"`       // 0: unknown
	MIG         string `json:"mig"`              // "on", "off", or "none" where the board has no MIG
	MIGPending  string `json:"mig_pending"`      // the mode after the next reset, as MIG
	Instances   int    `json:"instances"`        // GPU instances that stand
	Persistence string `json:"persistence"`      // "on", "off"
	ECC         string `json:"ecc"`              // "on", "off", "none"
	Fabric      string `json:"fabric,omitempty"` // why it has not joined its NVLink fabric
	Recovery    string `json:"recovery"`         // what the driver wants done: "none", "reset", "reboot", "drain_p2p", "drain_and_reset", ...

	// These are known only from NVML.
	Model        string           `json:"model,omitempty"`   // as gpupool names it, such as H100-80GB
	Problem      string           `json:"problem,omitempty"` // why it could not be queried
	Capabilities gpu.Capabilities `json:"capabilities"`
	NVLinkPeers  []int            `json:"nvlink_peers,omitempty"`
}

// ErrNoNVML is what Options.Hardware answers when this binary was built without NVML.
var ErrNoNVML = errors.New("this gpupool was built without NVML (CGO_ENABLED=0)")

// Options say what to look at.
type Options struct {
	System   System
	Hardware func(context.Context) (Hardware, error)                       // asks NVML; nil: there is nobody to ask
	Data     string                                                        // data directory
	Listen   string                                                        // address that the server takes
	Redis    func(context.Context) (where string, risks []string, e error) // asks the store of several servers; nil: the journal is a file
	Server   func(context.Context) (url string, e error)                   // asks the server that uses Data; nil: none ever did
	Journal  func(context.Context, string) error                           // reads the journal in Data while nobody has it open
}

// check is one of them.
type check struct {
	group, name string
	run         func(*exam) Result
}

func checks() []check {
	const gpus, sharing, containers, machine, pool = "GPUs", "Sharing", "Containers", "Machine", "gpupool"
	return []check{
		{gpus, "module", (*exam).module},
		{gpus, "library", (*exam).library},
		{gpus, "driver", (*exam).driver},
		{gpus, "nodes", (*exam).nodes},
		{gpus, "health", (*exam).health},
		{gpus, "fabric", (*exam).fabric},
		{gpus, "persistence", (*exam).persistence},
		{gpus, "allocation", (*exam).allocation},
		{gpus, "queries", (*exam).queries},
		{gpus, "nvlink", (*exam).nvlink},
		{sharing, "mig", (*exam).mig},
		{sharing, "mig-clients", (*exam).clients},
		{sharing, "mig-nodes", (*exam).caps},
		{sharing, "mps", (*exam).mps},
		{sharing, "park", (*exam).park},
		{containers, "podman", (*exam).podman},
		{containers, "runtime", (*exam).runtime},
		{containers, "cdi", (*exam).cdi},
		{containers, "visible-devices", (*exam).visible},
		{machine, "rights", (*exam).rights},
		{machine, "cgroup", (*exam).cgroup},
		{machine, "clock", (*exam).clock},
		{machine, "files", (*exam).files},
		{pool, "data", (*exam).data},
		{pool, "disk", (*exam).disk},
		{pool, "server", (*exam).server},
		{pool, "port", (*exam).port},
		{pool, "journal", (*exam).journal},
		{pool, "redis", (*exam).redis},
	}
}

// Examine makes every check, in order.
func Examine(ctx context.Context, o Options) Report {
	e := newExam(ctx, o)
	r := Report{GPUs: e.gpus, machine: e.asked.Report}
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

// Exit is the exit code: 1 where a check fails.
func (r Report) Exit() int {
	if r.Failed > 0 {
		return 1
	}
	return 0
}

// verdict says what gpupool would do here, by the worst that fails.
func verdict(rs []Result, e *exam) string {
	bad := map[Effect]bool{}
	for _, r := range rs {
		if r.Level == Fail {
			bad[r.Effect] = true
		}
	}
	gpus := "GPU"
	if n := len(e.gpus); n > 1 {
		gpus = plural(n, "GPU")
	}
	switch {
	case bad[Start]:
		return "gpupool would not start here"
	case bad[GPUs]:
		return "gpupool would run here with fake GPUs only"
	case len(e.gpus) > 0 && !slices.ContainsFunc(e.gpus, GPU.usable):
		return "gpupool would start here, but no GPU could run a task"
	case bad[Containers]:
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
	return Result{Level: Warn, Effect: Limits, Text: fmt.Sprintf(format, args...)}
}

func fail(effect Effect, format string, args ...any) Result {
	return Result{Level: Fail, Effect: effect, Text: fmt.Sprintf(format, args...)}
}

// fix adds the commands that fix it.
func (r Result) fix(cmds ...string) Result {
	r.Fix = append(r.Fix, cmds...)
	return r
}

// with adds lines of detail.
func (r Result) with(lines ...string) Result {
	r.Detail = append(r.Detail, lines...)
	return r
}

func plural(n int, what string) string {
	if n == 1 {
		return "1 " + what
	}
	return fmt.Sprintf("%d %ss", n, what)
}

// oneLine keeps a text that others wrote to its first line.
func oneLine(s string) string {
	first, _, _ := strings.Cut(strings.TrimSpace(s), "\n")
	return strings.TrimSpace(first)
}
