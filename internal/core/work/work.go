// Package work defines the workload types that all layers share: tenants, pools, task specs, requests, states and
// reasons.
//
// It has only data and small pure functions, whose cost does not depend on the size of the cluster.
package work

import (
	"cmp"
	"fmt"
	"math"
	"strings"
	"time"

	"github.com/gpupool/gpupool/internal/core/gpu"
)

// Time is an instant in nanoseconds since the Unix epoch. The core receives it with each event and never reads a
// clock.
type Time int64

// TimeOf converts from the standard library's time.
func TimeOf(t time.Time) Time { return Time(t.UnixNano()) }

// Add returns t+d, saturating instead of overflowing.
func (t Time) Add(d time.Duration) Time {
	if d > 0 && t > math.MaxInt64-Time(d) {
		return math.MaxInt64
	}
	return t + Time(d)
}

// Sub returns the time from u to t.
func (t Time) Sub(u Time) time.Duration { return time.Duration(t - u) }

// Std converts to the standard library's time, in UTC; the zero Time is the zero time.
func (t Time) Std() time.Time {
	if t == 0 {
		return time.Time{}
	}
	return time.Unix(0, int64(t)).UTC()
}

// Text formats the time for a message, in UTC: 2026-12-22 09:30Z. Clients convert it to the user's time zone.
func (t Time) Text() string {
	if t%Time(time.Minute) == 0 {
		return t.Std().Format("2006-01-02 15:04Z")
	}
	return t.Std().Format("2006-01-02 15:04:05Z")
}

// FormatDuration writes 1h30m, not 1h30m0s.
func FormatDuration(d time.Duration) string {
	s := d.String()
	if t, cut := strings.CutSuffix(s, "m0s"); cut {
		s = t + "m"
	}
	if t, cut := strings.CutSuffix(s, "h0m"); cut {
		s = t + "h"
	}
	return s
}

// TaskID numbers tasks in the order in which they were accepted, from 1.
type TaskID uint64

// Priority is a task's priority. A lower value is more urgent.
type Priority int8

// The three priorities, most urgent first.
const (
	High Priority = iota
	Normal
	Low
	NumPriorities = 3
)

var priorityNames = [NumPriorities]string{"high", "normal", "low"}

func (p Priority) String() string {
	if p < 0 || int(p) >= NumPriorities {
		return fmt.Sprintf("priority(%d)", int8(p))
	}
	return priorityNames[p]
}

// MarshalText writes the priority's name.
func (p Priority) MarshalText() ([]byte, error) { return []byte(p.String()), nil }

// UnmarshalText reads a priority's name; "" is normal.
func (p *Priority) UnmarshalText(b []byte) error {
	got, err := ParsePriority(string(b))
	if err == nil {
		*p = got
	}
	return err
}

// ParsePriority reads high, normal or low, in any letter case; "" is normal.
func ParsePriority(s string) (Priority, error) {
	for i, n := range priorityNames {
		if strings.EqualFold(strings.TrimSpace(s), n) {
			return Priority(i), nil
		}
	}
	if s == "" {
		return Normal, nil
	}
	return Normal, Invalidf("priority %q is not known: use high, normal or low", s)
}

// Class is the type of a workload.
type Class string

// The classes of work.
const (
	Training    Class = "training"
	Inference   Class = "inference"
	Interactive Class = "interactive"
)

// LatencySensitive reports whether the class is latency-sensitive, and so is scheduled before training.
func (c Class) LatencySensitive() bool { return c == Inference || c == Interactive }

// Spec is a task (a job) as it is submitted. In the comments below, the site is the execution backend, such as the
// local host or a Kubernetes cluster.
// An external lease is a task without a command, which holds GPUs for a client, much like salloc. An adopted workload
// is different: it consists of pods that another Kubernetes controller created, and that gpupool queues.
type Spec struct {
	Name             string        `json:"name,omitempty"`
	Tenant           string        `json:"tenant"`
	Pool             string        `json:"pool"`
	Priority         Priority      `json:"priority"`
	Class            Class         `json:"class,omitempty"`
	Request          Request       `json:"request"`
	Command          []string      `json:"command,omitempty"`   // empty for an external lease
	Dir              string        `json:"dir,omitempty"`       // working directory; "" = the server chooses
	Env              []string      `json:"env,omitempty"`       // KEY=VALUE
	Secrets          []string      `json:"secrets,omitempty"`   // VARIABLE=NAME; values are resolved at the start and never journaled
	Grace            time.Duration `json:"grace,omitempty"`     // between SIGTERM and SIGKILL
	TTL              time.Duration `json:"ttl,omitempty"`       // longest wait in the queue; 0 = the pool's default, negative = none
	TTLIsPoolDefault bool          `json:"pool_ttl,omitempty"`  // TTL is the pool's default, not the user's, so it applies only while the queue is backlogged
	LeaseTTL         time.Duration `json:"lease_ttl,omitempty"` // how long an external lease lasts without renewal; see IsExternalLease
	IdempotencyKey   string        `json:"key,omitempty"`       // unique per tenant

	MaxRuntime         time.Duration `json:"max_runtime,omitempty"`  // time limit over all attempts; 0 = none
	RuntimeLimitExempt bool          `json:"granted,omitempty"`      // an operator has exempted MaxRuntime from the pool's limit
	Retries            int           `json:"retries,omitempty"`      // how many times it is requeued after its command fails
	Estimate           time.Duration `json:"estimate,omitempty"`     // the user's estimate of the run time; 0 = none
	CheckpointInterval time.Duration `json:"checkpoint,omitempty"`   // 0 = none
	Deadline           Time          `json:"deadline,omitempty"`     // when it should have finished; 0 = none
	After              []TaskID      `json:"after,omitempty"`        // starts once these have succeeded
	AfterAny           []TaskID      `json:"after_any,omitempty"`    // starts once these have ended in any state
	Hold               bool          `json:"hold,omitempty"`         // waits until it is released
	Array              *Array        `json:"array,omitempty"`        // one task for each index
	Trace              string        `json:"trace,omitempty"`        // the client's trace context; opaque to the core
	User               *User         `json:"user,omitempty"`         // nil = the configured user
	PreferHosts        []string      `json:"prefer_hosts,omitempty"` // tried first, because they have its files
	AvoidHosts         []string      `json:"avoid_hosts,omitempty"`  // tried last, from the end of the list
	AdoptedWorkload    string        `json:"adopted,omitempty"`      // the site's name for the task's existing pods; starting the task removes their scheduling gate
	// BatchPods says whether adopted pods end by themselves. It is nil for those adopted with data format 9 or older.
	BatchPods *bool `json:"batch_pods,omitempty"`
	// AwaitsHost queues a model worker even if no present host could hold it, because one may be added or labelled.
	AwaitsHost bool `json:"awaits_host,omitempty"`
	// NewHostGPUMiB is the memory that each GPU of a host should have which an autoscaler adds for a model worker. It is an
	// estimate, so it rules out no present host.
	NewHostGPUMiB int64 `json:"new_host_gpu_mib,omitempty"`
	// InferredGang marks adopted pods that were grouped into a gang heuristically. They start together, but each may
	// outlive the others.
	InferredGang bool   `json:"loose,omitempty"`
	ShellEnvName string `json:"shell,omitempty"` // names the submitter's directory and environment in the secret store, if any

	Begin           Time     `json:"begin,omitempty"`             // earliest start; 0 = at once
	AfterFailure    []TaskID `json:"after_failure,omitempty"`     // starts once these have ended without success
	AfterEach       []TaskID `json:"after_each,omitempty"`        // each index starts once the same index of these arrays has succeeded
	AfterSingle     []TaskID `json:"after_single,omitempty"`      // the dependencies that mean only the first task of an array, not all of it
	LimitPerAttempt bool     `json:"limit_per_attempt,omitempty"` // MaxRuntime starts again whenever the task is requeued
	TimeoutRequeues int      `json:"timeout_requeues,omitempty"`  // how many times it is requeued at its time limit before it fails
	OnEnd           []string `json:"on_end,omitempty"`            // a command that runs as a task of its own when this one ends
	Webhook         string   `json:"webhook,omitempty"`           // a URL that the server calls when this task ends
	Scripts         []Script `json:"scripts,omitempty"`           // checked at the start, with a warning if one has changed since submission

	// MinRuntime lets an attempt start with a lower time limit, of at least this, if it could not start otherwise. 0 forbids that.
	MinRuntime time.Duration `json:"min_runtime,omitempty"`

	// SubPriority refines Priority, higher first. On Kubernetes it is the value of the pod's PriorityClass.
	SubPriority int32      `json:"rank,omitempty"`
	Preempts    Preemption `json:"preempts,omitempty"`

	// SignalLeaderOnly sends the stop signal only to the task's main process, which must stop the other processes. All
	// are killed at the end of the grace period.
	SignalLeaderOnly bool `json:"leader,omitempty"`
	// SignalAll sends it to all processes at once. By default, those that handle it get it before the others.
	SignalAll bool `json:"signal_all,omitempty"`

	// ByOwner says that an admin submitted the task for their own tenant. It may share a GPU with the models, and needs
	// no account of its tenant's.
	ByOwner bool `json:"by_owner,omitempty"`

	// ByAdmin says that an admin submitted the task, for whichever tenant.
	ByAdmin bool `json:"by_admin,omitempty"`

	// ByToken is the ID of the token that submitted the task, or the task that did. It is empty for other credentials.
	ByToken string `json:"by_token,omitempty"`

	// ByPerson identifies who submitted the task, or the task that did, with single sign-on or a client certificate.
	ByPerson string `json:"by_person,omitempty"`

	// Groups is its tenant's Groups at the submission. Its time limits thus stay when its user joins or leaves one.
	Groups []string `json:"groups,omitempty"`

	// ByTask is the task that submitted this one, if it may reach only what it has submitted.
	ByTask TaskID `json:"by_task,omitempty"`

	Container
	Elastic
	Streams
}

// Preemption says whether a task may preempt its own tenant's work of lower priority. If it is empty, the pool decides.
type Preemption string

// The policies that override Pool.PreemptLower, as a pod's preemptionPolicy does.
const (
	PreemptLower Preemption = "lower"
	PreemptNever Preemption = "never"
)

// Outranks reports whether the task has a higher priority than another.
func (s *Spec) Outranks(o *Spec) bool {
	return s.Priority < o.Priority || s.Priority == o.Priority && s.SubPriority > o.SubPriority
}

// IsExternalLease reports whether the task is a lease without a command. A client uses its slices and renews it.
func (s Spec) IsExternalLease() bool { return s.LeaseTTL > 0 }

// MaxRetries is the upper limit of Spec.Retries.
const MaxRetries = 100

// maxDuration bounds durations, so that adding them to times cannot overflow.
const maxDuration = 10 * 365 * 24 * time.Hour

// Validate checks a spec as far as that is possible without knowing the pool.
func (s Spec) Validate() error {
	switch {
	case s.Tenant == "":
		return Invalidf("a task needs a tenant")
	case s.Revocable && !s.IsExternalLease():
		return Invalidf("only a lease can be given back on request: a task is preempted by a signal")
	case s.IsExternalLease() && len(s.Command) > 0:
		return Invalidf("a lease has no command: submit a task to run %q", s.Command[0])
	case !s.IsExternalLease() && len(s.Command) == 0:
		return Invalidf("a task needs a command, for example: gpupool run --gpus 1 python3 train.py")
	case s.Priority < 0 || s.Priority >= NumPriorities:
		return Invalidf("priority %d is not known: use high, normal or low", s.Priority)
	case s.Grace < 0:
		return Invalidf("grace %s is negative: give 0 or more", s.Grace)
	case s.MaxRuntime < 0 || s.Estimate < 0 || s.CheckpointInterval < 0:
		return Invalidf("the time limit, the estimate and the checkpoint interval must not be negative")
	case max(s.MaxRuntime, s.Estimate, s.CheckpointInterval) > maxDuration:
		return Invalidf("the time limit, the estimate and the checkpoint interval must not be over ten years: omit one for no limit")
	case s.Deadline < 0:
		return Invalidf("the deadline is before 1970: give a time in the future")
	case s.IsExternalLease() && s.MaxRuntime > 0:
		return Invalidf("a lease has no time limit: it lasts as long as it is renewed")
	case s.Retries < 0 || s.Retries > MaxRetries || s.Retries > 0 && s.IsExternalLease():
		return Invalidf("%d retries are out of range: expected 0 to %d, and none for a lease", s.Retries, MaxRetries)
	case len(s.Dependencies()) > MaxDependencies:
		return Invalidf("a task may wait for at most %d others, got %d", MaxDependencies, len(s.Dependencies()))
	}
	if s.ReadsClientInput() && (s.Array != nil || s.IsExternalLease()) {
		return Invalidf("input and a terminal are for one task that runs a command: leave them out, or the array")
	}
	if s.Array != nil {
		if err := s.Array.Validate(); err != nil {
			return err
		}
	}
	switch s.Class {
	case "", Training, Inference, Interactive:
	default:
		return Invalidf("class %q is not known: use training, inference or interactive", s.Class)
	}
	if !s.IsExternalLease() {
		if err := ValidateCommand(s.Command, s.Env); err != nil {
			return err
		}
	}
	if err := cmp.Or(s.Container.Validate(), s.validateBatch()); err != nil {
		return err
	}
	for _, x := range s.Secrets {
		if err := validateSecret(x); err != nil {
			return err
		}
	}
	return cmp.Or(s.Request.Validate(), s.Elastic.Validate(s.Request))
}

// ValidateCommand checks that a command and its environment can be passed to exec.
func ValidateCommand(command, env []string) error {
	if len(command) == 0 || command[0] == "" {
		return Invalidf("the command's first word is empty: give the program to run")
	}
	for _, arg := range command {
		if strings.ContainsRune(arg, 0) {
			return Invalidf("the command's word %q holds a zero byte, which is not allowed in an argument", arg)
		}
	}
	for _, kv := range env {
		switch name, _, ok := strings.Cut(kv, "="); {
		case strings.ContainsRune(kv, 0):
			return Invalidf("environment entry %q holds a zero byte", kv)
		case !ok:
			return Invalidf("environment entry %q has no '=': use KEY=VALUE", kv)
		case name == "":
			return Invalidf("environment entry %q has no name: use KEY=VALUE", kv)
		}
	}
	return nil
}

// Recommended size of a pool, in GPUs; outside it there is a warning.
const (
	PoolSizeLow  = 8
	PoolSizeHigh = 16
)

// Owner identifies the holder of a slice or a process: one member of a task at one lease epoch. Epochs are never
// reused, so late reports about an old lease can be recognised.
type Owner struct {
	Task   TaskID `json:"task"`
	Epoch  uint32 `json:"epoch"`
	Member int    `json:"member"`
}

func (o Owner) String() string { return fmt.Sprintf("%d.%d.%d", o.Task, o.Epoch, o.Member) }

// Share is a task's allocation on a GPU in gpu.ModeShared.
type Share struct {
	Milli  int   `json:"milli"`      // thousandths of the GPU's compute
	MemMiB int64 `json:"memory_mib"` // cap on GPU memory
}

// Slice is an allocation on one GPU: the whole GPU, a MIG instance or a share.
type Slice struct {
	GPU     int      `json:"gpu"`               // number of the GPU in this installation
	Mode    gpu.Mode `json:"mode"`              // whole, mig or shared
	Profile string   `json:"profile,omitempty"` // mig
	Start   int      `json:"start,omitempty"`   // mig: first memory unit
	Share   *Share   `json:"share,omitempty"`   // shared
	Milli   int      `json:"milli"`             // its size in thousandths of the GPU
}

// IsShared reports whether the slice is a share of a GPU, without MIG's isolation.
func (s Slice) IsShared() bool { return s.Mode == gpu.ModeShared }

func (s Slice) String() string {
	switch s.Mode {
	case gpu.ModeMIG:
		return fmt.Sprintf("%s at %d of GPU %d", s.Profile, s.Start, s.GPU)
	case gpu.ModeShared:
		return fmt.Sprintf("%d%% and %s of GPU %d", s.Share.Milli/10, FormatMiB(s.Share.MemMiB), s.GPU)
	}
	return fmt.Sprintf("GPU %d", s.GPU)
}

// Part is the allocation of one member of a task: slices, CPU and memory of one host.
type Part struct {
	Host     int     `json:"host"` // number of the host in this installation
	Slices   []Slice `json:"slices,omitempty"`
	CPUMilli int64   `json:"cpu_milli,omitempty"`
	MemMiB   int64   `json:"memory_mib,omitempty"`

	// QuotaOnlyMilli is charged in place of slices while a pod's GPUs are not known. Host is then only a
	// placeholder, unless Bound says that kube-scheduler has bound the pod there.
	QuotaOnlyMilli int  `json:"quota_milli,omitempty"`
	Bound          bool `json:"bound,omitempty"`
}

// Milli returns the part's size in thousandths of GPUs.
func (p Part) Milli() int {
	n := p.QuotaOnlyMilli
	for _, s := range p.Slices {
		n += s.Milli
	}
	return n
}

// TotalMilli is the GPUs that the parts hold together, in thousandths.
func TotalMilli(parts []Part) (n int) {
	for _, p := range parts {
		n += p.Milli()
	}
	return n
}
