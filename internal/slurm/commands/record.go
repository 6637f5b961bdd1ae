package commands

import (
	"cmp"
	"fmt"
	"math"
	"os/user"
	"slices"
	"strconv"
	"strings"
	"time"

	"golang.org/x/sys/unix"

	"github.com/gpupool/gpupool/client/apitype"
	"github.com/gpupool/gpupool/internal/core/work"
	"github.com/gpupool/gpupool/internal/slurm/gputype"
	"github.com/gpupool/gpupool/internal/slurm/hostlist"
	"github.com/gpupool/gpupool/internal/slurm/job"
)

const null = "(null)"

// record is a task in Slurm's terms: one line of a listing.
type record struct {
	*apitype.Task
	indices   []string // set on a collapsed line, which stands for several tasks of an array, as in 7_[1-4]
	batchStep bool     // the line is sacct's JOB.batch
	requeued  bool     // the line is an earlier attempt; see attempts.go
}

// jobState is a state of Slurm, with its abbreviation.
type jobState struct{ name, code string }

func jobStates() []jobState {
	return []jobState{
		{"PENDING", "PD"}, {"RUNNING", "R"}, {"SUSPENDED", "S"}, {"COMPLETING", "CG"}, {"COMPLETED", "CD"}, {"CANCELLED", "CA"},
		{"FAILED", "F"}, {"TIMEOUT", "TO"}, {"NODE_FAIL", "NF"}, {"OUT_OF_MEMORY", "OOM"}, {"DEADLINE", "DL"},
		{"PREEMPTED", "PR"}, {"REQUEUED", "RQ"}, // Only earlier attempts have these.
		// No job is ever in the following states, but scripts select them.
		{"CONFIGURING", "CF"}, {"BOOT_FAIL", "BF"}, {"RESIZING", "RS"}, {"REVOKED", "RV"},
		{"REQUEUE_HOLD", "RH"}, {"SPECIAL_EXIT", "SE"}, {"STOPPED", "ST"},
	}
}

func stateOfCode(code string) jobState {
	all := jobStates()
	return all[slices.IndexFunc(all, func(s jobState) bool { return s.code == code })]
}

func (j record) state() jobState {
	stopping := slices.ContainsFunc(j.Members, func(m apitype.Member) bool { return m.Phase == "stopping" })
	code := "F"
	switch state, reason := work.State(j.State), work.Code(j.Reason.Code); {
	case j.requeued:
		code = requeueCode(reason)
	case state == work.Queued:
		code = "PD"
	case state == work.Yielding, // It is being preempted.
		stopping && !state.Terminal():
		code = "CG"
	case state == work.Starting || state == work.StateRunning:
		code = "R"
	case state == work.Parked: // It is suspended.
		code = "S"
	case state == work.Succeeded:
		code = "CD"
	case state == work.StateCancelled:
		code = "CA"
	case state == work.Expired:
		code = "DL"
	case reason == work.TimeLimitReached:
		code = "TO"
	case (reason == work.HostLost || reason == work.GPUFailed) && j.option("requeue") != "0": // Such a job fails for its option.
		code = "NF"
	case j.Exit != nil && j.Exit.OOM:
		code = "OOM"
	}
	return stateOfCode(code)
}

func (j record) pending() bool { return j.State == string(work.Queued) }

// reason is Slurm's word for why a job is in its state.
func (j record) reason() string {
	if !j.pending() {
		return cmp.Or(map[string]string{
			"F":   "NonZeroExitCode",
			"TO":  "TimeLimit",
			"OOM": "OutOfMemory",
			"NF":  "NodeDown",
		}[j.state().code], "None")
	}
	switch code := work.Code(j.Reason.Code); {
	case j.Held:
		return "JobHeldUser"
	case code == work.WaitDependencies:
		return "Dependency"
	case code == work.WaitBegin:
		return "BeginTime"
	case j.AwaitsMaintenance:
		return "ReqNodeNotAvail, Reserved for maintenance"
	case code == work.WaitLimit && j.arrayLimit() != "":
		return "JobArrayTaskLimit"
	case code == work.WaitLimit:
		return "AssocGrpGRES"
	case code == work.WaitNoFeasibleHost:
		return "ReqNodeNotAvail"
	case code == work.WaitOtherTenantBooking:
		return "Reservation"
	case j.Position > 1:
		return "Priority"
	}
	return "Resources"
}

// exitStatus returns the program's exit code, or the signal that killed it.
func (j record) exitStatus() (code, signal int) {
	switch {
	case j.Exit == nil && j.State == string(work.Failed):
		return 1, 0
	case j.Exit == nil || !j.Terminal():
		return 0, 0
	case j.Exit.Signal != "":
		return 0, int(unix.SignalNum(j.Exit.Signal))
	}
	return j.Exit.Code, 0
}

func (j record) exitCode() string {
	code, signal := j.exitStatus()
	return fmt.Sprintf("%d:%d", code, signal)
}

func (j record) rawID() string { return fmt.Sprint(j.ID) }

func (j record) arrayJobID() uint64 { return cmp.Or(j.Array, j.ID) }

func (j record) arrayLimit() string {
	_, limit, _ := strings.Cut(j.ArraySpec, "%")
	return limit
}

// arrayTaskID is the index, the ranges of a collapsed line, or "" outside an array.
func (j record) arrayTaskID() string {
	switch {
	case j.indices != nil:
		return strings.TrimSuffix(hostlist.CompressRanges(j.indices)+"%"+j.arrayLimit(), "%")
	case j.Index != nil:
		return strconv.Itoa(*j.Index)
	}
	return ""
}

func (j record) jobID() string {
	switch {
	case j.indices != nil:
		return fmt.Sprintf("%d_[%s]", j.Array, j.arrayTaskID())
	case j.Index != nil:
		return fmt.Sprintf("%d_%d", j.Array, *j.Index)
	}
	return j.rawID()
}

func (j record) name() string {
	if j.Name == "" && len(j.Command) > 0 {
		return j.Command[0][strings.LastIndex(j.Command[0], "/")+1:]
	}
	return cmp.Or(j.Name, null)
}

// option returns the value of a Slurm option that the submission recorded in a label, or "".
func (j record) option(name string) string { return j.Labels[labelPrefix+name] }

// account is what a job recorded at its submission. A task of gpupool run has recorded none, so it has its present team.
func (j record) account() string {
	if gputype.IsSlurmJob(*j.Task) {
		return cmp.Or(j.option("account"), j.Tenant)
	}
	return cmp.Or(j.option("account"), j.Team, j.Tenant)
}

func (j record) uid() string {
	if u, err := user.Lookup(j.User); err == nil {
		return u.Uid
	}
	return "N/A"
}

// supervisorArgs returns the arguments of the wrapper command that runs a Slurm job (job.SupervisorCommand), or nil if
// the task did not come from sbatch or srun.
func (j record) supervisorArgs() []string {
	if len(j.Command) > 3 && j.Command[1] == "slurm" && j.Command[2] == job.SupervisorCommand {
		return j.Command[3:]
	}
	return nil
}

// isMail reports whether the task only sends the mail of a job.
func (j record) isMail() bool {
	return len(j.Command) > 2 && j.Command[1] == "slurm" && j.Command[2] == job.MailCommand
}

func (j record) dependencyFailed() bool { return j.Reason.Code == string(work.DependencyFailed) }

// isBatch reports whether the job came from sbatch, with a script or with --wrap.
func (j record) isBatch() bool {
	args := j.supervisorArgs()
	return len(args) > 0 && job.HasAnyPrefix(args[0], scriptArgument, wrapArgument)
}

func (j record) command() string {
	words := j.Command
	if args := j.supervisorArgs(); args != nil {
		words = args
	}
	text := strings.TrimPrefix(strings.Join(words, " "), scriptArgument)
	if text == "" || strings.HasPrefix(text, wrapArgument) {
		return null
	}
	return text
}

// file returns the path of a batch job's input, output or error.
func (j record) file(option string) string {
	if !j.isBatch() {
		return ""
	}
	pattern := cmp.Or(j.option(option), j.option("output"), job.DefaultOutput(j.Array != 0))
	if option == "input" {
		pattern = cmp.Or(j.option(option), "none")
	}
	index := j.arrayTaskID()
	if j.indices != nil {
		index = ""
	}
	return job.NewPatternValues(j.rawID(), fmt.Sprint(j.arrayJobID()), index, j.Name, j.User,
		j.nodeList()).Expand(pattern, j.Dir)
}

// nodes returns the job's node count. Each node is one member of a gang, and Gang is 0 for a single member.
func (j record) nodes() int { return max(j.Gang, 1) }

func (j record) cpusPerNode() int { return max(int(math.Ceil(j.CPUs)), 1) }

func (j record) cpus() int { return j.cpusPerNode() * j.nodes() }

func (j record) nodeList() string {
	hosts := make([]string, len(j.Members))
	for i, m := range j.Members {
		hosts[i] = m.Host
	}
	onOneHost := len(slices.Compact(slices.Clone(hosts))) == 1
	if onOneHost { // Each node needs its own name, so all but the first are named by loopback addresses.
		hosts = hostlist.DistinctNames(hosts, slices.Repeat([]string{"127.0.0.1"}, len(hosts)))
	}
	return hostlist.Compress(hosts)
}

func (j record) partition() string { return cmp.Or(j.Partition, j.Pool) }

// isIn reports whether a job is in a partition, which may be its pool, or have the name that its submission used.
func (j record) isIn(partition string) bool {
	return partition == j.Pool || slices.Contains(strings.Split(j.Partition, ","), partition) || slices.Contains(j.PartitionAliases, partition)
}

// requestedKind is the GPU model that the job asked for, or "" if it accepts several.
func (j record) requestedKind() string {
	if len(j.Kinds) != 1 {
		return ""
	}
	return j.Kinds[0]
}

// allocatedKind is "" while the job is pending, even if an earlier attempt had GPUs.
func (j record) allocatedKind() string {
	if j.pending() {
		return ""
	}
	return j.Kind
}

func (j record) gresPerNode() string {
	switch {
	case j.GPUs == 0:
		return "N/A"
	case j.requestedKind() != "":
		return fmt.Sprintf("gres:gpu:%s:%g", gputype.Of(j.requestedKind()), j.GPUs)
	}
	return fmt.Sprintf("gres:gpu:%g", j.GPUs)
}

// countableGRES is gresPerNode for slurm_gpustat, which reads at most three fields and a whole number. So a type comes
// as later versions of Slurm write it, and a fraction as shards of a hundredth of a GPU.
func (j record) countableGRES() string {
	switch {
	case 0 < j.GPUs && j.GPUs < 1:
		return fmt.Sprintf("gres:shard:%.0f", math.Ceil(100*j.GPUs))
	case j.requestedKind() != "":
		return strings.Replace(j.gresPerNode(), "gres:", "gres/", 1)
	}
	return j.gresPerNode()
}

// jobGRES is the GPUs that the job was given, or "".
func (j record) jobGRES() string {
	if j.GPUs == 0 || j.allocatedKind() == "" {
		return ""
	}
	return fmt.Sprintf("gpu:%s:%g", gputype.Of(j.allocatedKind()), j.GPUs*float64(j.nodes()))
}

func (j record) requestedTRES() string { return j.tresOn(j.requestedKind()) }

// tres is what the job was given, or until then what it requests.
func (j record) tres() string { return j.tresOn(cmp.Or(j.allocatedKind(), j.requestedKind())) }

func (j record) tresOn(kind string) string {
	text, gpus := fmt.Sprintf("cpu=%d", j.cpus()), j.GPUs*float64(j.nodes())
	if gpus > 0 && kind != "" {
		text += fmt.Sprintf(",gres/gpu:%s=%g", gputype.Of(kind), gpus)
	}
	if gpus > 0 {
		text += fmt.Sprintf(",gres/gpu=%g", gpus)
	}
	if j.MemoryMiB > 0 {
		text += ",mem=" + formatMemory(j.MemoryMiB*int64(j.nodes()))
	}
	return fmt.Sprintf("%s,node=%d", text, j.nodes())
}

// startTime is the start of the current attempt, or nil while the job is pending.
func (j record) startTime() *time.Time {
	if j.pending() {
		return nil
	}
	return j.Started
}

func (j record) elapsed() time.Duration {
	if j.startTime() == nil {
		return 0
	}
	return cmp.Or(j.Ended, new(time.Now())).Sub(*j.Started)
}

// timeLimit is 0 if there is none.
func (j record) timeLimit() time.Duration {
	limit, _ := work.ParseDuration(cmp.Or(j.MaxRuntime, "0s"))
	return limit
}

// minTime is the job's --time-min, or 0.
func (j record) minTime() time.Duration {
	limit, _ := work.ParseTimeLimit(j.MinRuntime)
	return limit
}

// formatLimit formats what is left of the time limit after used.
func (j record) formatLimit(format func(time.Duration) string, used time.Duration) string {
	if j.timeLimit() == 0 {
		return "UNLIMITED"
	}
	return format(j.timeLimit() - used)
}

// dependency formats the job's dependencies while it may still be waiting for them.
func (j record) dependency() string {
	var items []string
	kinds := []string{"afterok", "afterany", "afternotok", "aftercorr"} // Slurm's names for the lists below
	for i, ids := range [][]uint64{j.After, j.AfterAny, j.AfterFailure, j.AfterEach} {
		for _, id := range ids {
			items = append(items, fmt.Sprintf("%s:%d(unfulfilled)", kinds[i], id))
		}
	}
	mayBeWaiting := j.pending() && (j.Held || j.Reason.Code == string(work.WaitDependencies))
	if items == nil || !mayBeWaiting {
		return null
	}
	return strings.Join(items, ",")
}

// formatMemory prints MiB in the largest unit that divides them.
func formatMemory(mib int64) string {
	switch {
	case mib == 0:
		return "0"
	case mib%(1<<20) == 0:
		return fmt.Sprintf("%dT", mib>>20)
	case mib%(1<<10) == 0:
		return fmt.Sprintf("%dG", mib>>10)
	}
	return fmt.Sprintf("%dM", mib)
}
