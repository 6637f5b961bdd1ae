package commands

import (
	"cmp"
	"encoding/base64"
	"encoding/json"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"os/user"
	"path/filepath"
	"slices"
	"strconv"
	"strings"

	"github.com/gpupool/gpupool/internal/core/work"
	"github.com/gpupool/gpupool/internal/site/program"
)

// Variables by which the commands talk to each other inside a job.
const (
	privatePrefix   = "GPUPOOL_SLURM_"
	Variable        = privatePrefix + "JOB"     // the job, as JSON
	ScriptVariable  = privatePrefix + "SCRIPT_" // with a number: a piece of the script, in base64
	StateVariable   = privatePrefix + "STATE"   // a directory for the job's step numbers and locks
	DevicesVariable = privatePrefix + "DEVICES" // CUDA_VISIBLE_DEVICES of the whole node
	NodesVariable   = privatePrefix + "NODES"   // the names of the job's nodes, as a host list
)

// Job is what a submission tells its supervisor. Queued jobs outlive upgrades, so fields may only be added.
type Job struct {
	Options    Options   `json:"options"`
	Request    Resources `json:"request"`
	Layout     Layout    `json:"layout"`
	SubmitDir  string    `json:"submit_dir"`
	SubmitHost string    `json:"submit_host"`
	Exported   []string  `json:"exported,omitempty"` // the gangVariables that the user set
	Allocation bool      `json:"salloc,omitempty"`
	StepGPUs   int       `json:"step_gpus,omitempty"` // per node, as requested before --exclusive added the rest
}

// Encode returns the variables that carry a job and its script.
func (j Job) Encode(script []byte) ([]string, error) {
	described, err := json.Marshal(j)
	env := []string{Variable + "=" + string(described)}
	for piece := range slices.Chunk(script, 90<<10) { // Linux limits one variable to 128 KiB.
		env = append(env, fmt.Sprintf("%s%d=%s", ScriptVariable, len(env), base64.StdEncoding.EncodeToString(piece)))
	}
	return env, err
}

// FromEnvironment returns the job that encode put into the environment.
func FromEnvironment() (j Job, err error) {
	if json.Unmarshal([]byte(os.Getenv(Variable)), &j) != nil || j.Layout.Nodes < 1 {
		err = ErrMissing
	}
	return j, err
}

var ErrMissing = errors.New("the job's description is not in its environment: submit it again with sbatch or srun")

// Script returns the script that encode put into the environment. A job of srun has none.
func Script() ([]byte, error) {
	var script []byte
	for i := 1; ; i++ {
		piece, err := base64.StdEncoding.DecodeString(os.Getenv(ScriptVariable + strconv.Itoa(i)))
		if err != nil || len(piece) == 0 {
			return script, err
		}
		script = append(script, piece...)
	}
}

// allocation is a running job, as seen from one of its nodes.
type allocation struct {
	Job
	id    uint64
	node  int      // the gang member that this process runs in
	hosts []string // by node; see distinctNames
	state string   // see stateVariable
}

func currentAllocation() (*allocation, error) {
	j, err := FromEnvironment()
	a := &allocation{Job: j, state: os.Getenv(StateVariable)}
	a.id, _ = strconv.ParseUint(os.Getenv("GPUPOOL_TASK"), 10, 64)
	a.node, _ = strconv.Atoi(os.Getenv("GPUPOOL_MEMBER"))
	if err != nil || a.id == 0 || a.node >= a.Layout.Nodes {
		return nil, ErrMissing
	}
	a.hosts = currentNodeNames(a.Layout.Nodes)
	return a, nil
}

// makeState creates the job's directory on this node. It lies in the task's scratch directory, which is
// removed however the job ends. Only under an older server does the job have to clean up itself.
func (a *allocation) makeState() (cleanUp func(), err error) {
	if scratch := os.Getenv(program.ScratchVariable); scratch != "" {
		a.state = filepath.Join(scratch, "slurm")
		// Only the runner may create the scratch directory: one made here would be shared by all jobs of a node.
		if err := os.Mkdir(a.state, 0o700); err == nil || errors.Is(err, fs.ErrExist) {
			return func() {}, nil
		}
	}
	a.state, err = os.MkdirTemp("", "gpupool-job-")
	return func() { _ = os.RemoveAll(a.state) }, err
}

// InsideJob reports whether this process belongs to a job, and not to a task that was started from one.
func InsideJob() bool {
	return os.Getenv(StateVariable) != "" && os.Getenv("SLURM_JOB_ID") == os.Getenv("GPUPOOL_TASK")
}

// OutsideJob removes the variables of the surrounding Slurm job, if there is one, from an environment
// that a new task is to inherit.
func OutsideJob(env []string) []string {
	state := Getenv(env, StateVariable)
	if state == "" && Getenv(env, Variable) == "" {
		return env
	}
	var outside []string
	for _, entry := range env {
		if path, ok := strings.CutPrefix(entry, "PATH="); ok {
			entry = "PATH=" + strings.Join(slices.DeleteFunc(filepath.SplitList(path), func(dir string) bool { return dir == state }), ":")
		}
		if !HasAnyPrefix(entry, "SLURM_", "SLURMD_", privatePrefix, program.ScratchVariable+"=") {
			outside = append(outside, entry)
		}
	}
	return outside
}

// ExportedEnvironment applies --export. Without ALL, what a login would set is kept, as are the variables
// by which the commands find the server.
func ExportedEnvironment(env []string, export string) []string {
	all := export == ""
	var named []string
	for _, item := range splitUnquoted(export) {
		switch {
		case strings.EqualFold(item, "ALL"):
			all = true
		case strings.Contains(item, "="):
			named = append(named, item)
		case Getenv(env, item) != "":
			named = append(named, item+"="+Getenv(env, item))
		}
	}
	if !all {
		env = slices.DeleteFunc(slices.Clone(env), func(entry string) bool {
			return !HasAnyPrefix(entry, "SLURM", "GPUPOOL_", "CUDA_VISIBLE_DEVICES=", "CUDA_MPS_", "XDG_DATA_HOME=", "XDG_CONFIG_HOME=", "HOME=", "USER=", "LOGNAME=", "SHELL=")
		})
		env = append(env, "PATH=/usr/local/sbin:/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin")
	}
	return slices.Concat(env, named)
}

// splitUnquoted splits at the commas outside quotes, and drops the quotes.
func splitUnquoted(list string) []string {
	var items []string
	var item strings.Builder
	var quote rune
	for i, r := range list {
		switch {
		case quote != 0 && r == quote:
			quote = 0
		case quote == 0 && (r == '"' || r == '\'') && strings.ContainsRune(list[i+1:], r):
			quote = r
		case quote == 0 && r == ',':
			items = append(items, item.String())
			item.Reset()
		default:
			item.WriteRune(r)
		}
	}
	return append(items, item.String())
}

// GangVariables names the variables with which gpupool sets up torch.distributed for a gang. Under Slurm
// they are the script's to set: Lightning would take RANK over SLURM_PROCID, and submitit refuses to
// overwrite them.
func GangVariables(env []string) []string {
	names := []string{"MASTER_ADDR", "MASTER_PORT", "NODE_RANK", "NNODES", "RANK", "WORLD_SIZE", "LOCAL_RANK", "LOCAL_WORLD_SIZE"}
	for _, entry := range env {
		if name, _, _ := strings.Cut(entry, "="); strings.HasPrefix(name, "PET_") {
			names = append(names, name)
		}
	}
	return names
}

// environment returns the environment of the job's script. Later entries win.
func (a *allocation) environment() []string {
	env := os.Environ()
	forGang := GangVariables(env)
	env = slices.DeleteFunc(env, func(entry string) bool {
		name, _, _ := strings.Cut(entry, "=")
		return strings.HasPrefix(name, ScriptVariable) || a.Layout.Nodes > 1 && slices.Contains(forGang, name) && !slices.Contains(a.Exported, name)
	})
	// set skips empty and zero values, which stand for options that were not given.
	set := func(value any, names ...string) {
		for _, name := range names {
			if value != "" && value != 0 {
				env = append(env, fmt.Sprintf("SLURM_%s=%v", name, value))
			}
		}
	}
	r, l, devices := a.Request, a.Layout, os.Getenv("CUDA_VISIBLE_DEVICES")
	set(a.id, "JOB_ID", "JOBID")
	set(os.Getenv("GPUPOOL_NAME"), "JOB_NAME")
	set(os.Getenv("GPUPOOL_POOL"), "JOB_PARTITION")
	set(cmp.Or(a.Options.Get("account"), os.Getenv("GPUPOOL_TENANT")), "JOB_ACCOUNT")
	set(cmp.Or(a.Options.Get("qos"), "normal"), "JOB_QOS")
	set(CurrentUser(), "JOB_USER")
	set(strconv.Itoa(os.Getuid()), "JOB_UID")
	set(strconv.Itoa(os.Getgid()), "JOB_GID")
	set(ClusterName, "CLUSTER_NAME")
	set(a.SubmitDir, "SUBMIT_DIR")
	set(a.SubmitHost, "SUBMIT_HOST")
	set(Compress(a.hosts), "JOB_NODELIST", "NODELIST")
	set(l.Nodes, "JOB_NUM_NODES", "NNODES")
	set(l.TasksPerNode(), "TASKS_PER_NODE")
	set(l.CPUs, "CPUS_ON_NODE")
	set(Repeated(l.CPUs, l.Nodes), "JOB_CPUS_PER_NODE")
	set(l.GPUs, "GPUS_ON_NODE")
	set("0", "PROCID", "LOCALID", "NODEID", "GTIDS")
	if l.GPUs > 0 {
		set(devices, "JOB_GPUS")
	}
	if r.Tasks+r.TasksPerNode+r.TasksPerGPU > 0 || l.Tasks > l.Nodes {
		set(l.Tasks, "NTASKS", "NPROCS")
	}
	for _, name := range []string{"ntasks-per-node", "ntasks-per-gpu", "cpus-per-task", "cpus-per-gpu", "gpus", "gpus-per-node", "gpus-per-task"} {
		set(a.Options.Get(name), strings.ToUpper(strings.ReplaceAll(name, "-", "_")))
	}
	set(a.Options.Get("dependency"), "JOB_DEPENDENCY")
	memory := a.Options.Last("mem", "mem-per-cpu", "mem-per-gpu")
	mib, _ := ParseMemory(memory.Value)
	set(mib, map[string]string{"mem": "MEM_PER_NODE", "mem-per-cpu": "MEM_PER_CPU", "mem-per-gpu": "MEM_PER_GPU"}[memory.Name])
	return append(append(env, a.arrayEnvironment()...), "SLURMD_NODENAME="+a.hosts[a.node], "HOSTNAME="+a.hosts[a.node],
		"TMPDIR="+os.TempDir(), StateVariable+"="+a.state, DevicesVariable+"="+devices, NodesVariable+"="+Compress(a.hosts))
}

func (a *allocation) arrayEnvironment() []string {
	array, err := work.ParseArray(a.Options.Get("array"))
	if err != nil {
		return nil
	}
	return []string{
		"SLURM_ARRAY_JOB_ID=" + os.Getenv("GPUPOOL_ARRAY_ID"), "SLURM_ARRAY_TASK_ID=" + os.Getenv("GPUPOOL_ARRAY_INDEX"),
		"SLURM_ARRAY_TASK_COUNT=" + strconv.Itoa(array.Size()), "SLURM_ARRAY_TASK_STEP=" + strconv.Itoa(max(array.Step, 1)),
		"SLURM_ARRAY_TASK_MIN=" + strconv.Itoa(array.First), "SLURM_ARRAY_TASK_MAX=" + strconv.Itoa(array.Index(array.Size()-1)),
	}
}

// Getenv returns the last value of a variable.
func Getenv(env []string, name string) string {
	for _, entry := range slices.Backward(env) {
		if value, ok := strings.CutPrefix(entry, name+"="); ok {
			return value
		}
	}
	return ""
}

func HasAnyPrefix(s string, prefixes ...string) bool {
	return slices.ContainsFunc(prefixes, func(prefix string) bool { return strings.HasPrefix(s, prefix) })
}

func CurrentUser() string {
	if me, err := user.Current(); err == nil {
		return me.Username
	}
	return strconv.Itoa(os.Getuid())
}
