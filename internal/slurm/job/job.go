// Package job defines the stored form of a Slurm job: what sbatch, srun and salloc put into a task for
// the supervisor (slurm/stepd), and how both sides read the options in it. It runs as the job's user.
//
// A job is the command "gpupool slurm _job ARG...", with a Job and the script in its environment.
// Queued jobs outlive an upgrade, so the supervisor must understand the jobs of 0.3.0, the first
// release with Slurm's commands, and of all later ones. Names and encodings never change, and fields
// may only be added. TestStoredForm pins them.
package job

import (
	"encoding/json"
	"errors"
	"os"

	"github.com/gpupool/gpupool/internal/site/program"
)

// ClusterName is the name of the only cluster.
const ClusterName = "gpupool"

// Commands that gpupool itself runs inside a job. Queued jobs store the first two, so those must keep their names.
const (
	SupervisorCommand = "_job"              // the job's main process on each node
	MailCommand       = program.MailCommand // sends the mail at the job's end
	JoinCommand       = "_join"             // runs srun --jobid inside a job of salloc
	StepCommand       = "_step"             // runs a step's tasks on another node
	SignalCommand     = "_signal"           // signals the job's processes on a node
)

// Environment variables that pass state between the commands inside a job.
const (
	privatePrefix   = program.BatchPrefix
	Variable        = privatePrefix + "JOB" // the job, as JSON
	ScriptVariable  = program.BatchScriptVariable
	StateVariable   = privatePrefix + "STATE"   // a directory for the job's step numbers and locks
	DevicesVariable = privatePrefix + "DEVICES" // CUDA_VISIBLE_DEVICES of the whole node
	NodesVariable   = privatePrefix + "NODES"   // the names of the job's nodes, as a host list
)

// Job is the description that a submission passes to its supervisor.
type Job struct {
	Options           Options   `json:"options"`
	Request           Resources `json:"request"`
	Layout            Layout    `json:"layout"`
	SubmitDir         string    `json:"submit_dir"`
	SubmitHost        string    `json:"submit_host"`
	UserGangVariables []string  `json:"exported,omitempty"` // the GangVariables that the user set
	FromSalloc        bool      `json:"salloc,omitempty"`
	StepGPUs          int       `json:"step_gpus,omitempty"` // per node, as requested before --exclusive added the rest

	AsksPartition bool `json:"asks_partition,omitempty"` // its partition depends on its kind of GPU, which the server may choose
}

// Encode returns the variables that carry a job and its script.
func (j Job) Encode(script []byte) ([]string, error) {
	encoded, err := json.Marshal(j)
	return append([]string{Variable + "=" + string(encoded)}, program.EncodeBatchScript(script)...), err
}

// FromEnvironment returns the job that Encode put into the environment.
func FromEnvironment() (j Job, err error) {
	if json.Unmarshal([]byte(os.Getenv(Variable)), &j) != nil || j.Layout.Nodes < 1 {
		err = ErrMissing
	}
	return j, err
}

// ErrMissing means that a process does not run inside a job.
var ErrMissing = errors.New("the job's description is not in its environment: submit it again with sbatch or srun")

// Script returns the script that Encode put into the environment. A job of srun has none.
func Script() ([]byte, error) { return program.BatchScript(os.Environ()) }
