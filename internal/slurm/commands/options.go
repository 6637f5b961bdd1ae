package commands

import (
	"cmp"
	"fmt"
	"os"
	"slices"
	"strings"

	"github.com/gpupool/gpupool/internal/slurm/console"
	"github.com/gpupool/gpupool/internal/slurm/job"
)

// allocationOptions are the options that sbatch, srun and salloc share. Each word is [SHORT,]NAME[|ALIAS], followed by
// = if it requires a value or =? if the value is optional (see newOptionTable).
const allocationOptions = `J,job-name= p,partition= q,qos= nice=? t,time= b,begin= d,dependency= H,hold
	gres= G,gpus= gpus-per-node= gpus-per-task= N,nodes= n,ntasks= ntasks-per-node|tasks-per-node= ntasks-per-gpu=
	c,cpus-per-task= cpus-per-gpu= mincpus= mem= mem-per-cpu= mem-per-gpu=
	D,chdir|workdir= o,output= e,error= i,input= open-mode= export= signal= comment= wckey= M,clusters|cluster= Q,quiet
	A,account= mail-type= mail-user= C,constraint= prefer= w,nodelist= x,exclude= F,nodefile= exclusive=? O,overcommit
	s,oversubscribe reservation= deadline= time-min= tmp= L,licenses= priority= hint= m,distribution= mem-bind= gpu-bind=
	gpu-freq= cpu-freq= gres-flags= threads-per-core= cores-per-socket= sockets-per-node= ntasks-per-core=
	ntasks-per-socket= B,extra-node-info= S,core-spec= thread-spec= contiguous spread-job switches= use-min-nodes network=
	k,no-kill=? acctg-freq= profile= power= propagate=? mcs-label= cluster-constraint= delay-boot= reboot v,verbose
	gpus-per-socket= container= uid= gid= bb= bbf= test-only tres-per-task= tres-bind= oom-kill-step=? segment= stepmgr`

const sbatchOptions = allocationOptions + ` a,array= wrap= parsable W,wait requeue no-requeue kill-on-invalid-dep=
	wait-all-nodes= ignore-pbs get-user-env=? batch= export-file=`

const sallocOptions = allocationOptions + ` no-shell bell no-bell K,kill-command=? wait-all-nodes= x11=? I,immediate=?`

const srunOptions = allocationOptions + ` pty l,label u,unbuffered K,kill-on-bad-exit=? exact overlap jobid= r,relative=
	E,preserve-env mpi= cpu-bind|cpu_bind= accel-bind= W,wait= X,disable-status quit-on-interrupt x11=? resv-ports=?
	T,threads= msg-timeout= slurmd-debug= I,immediate=? multi-prog het-group= bcast=? prolog= epilog= task-prolog= task-epilog=`

// noEffectReason returns the warning for an option that is ignored although it can affect a job, or "".
func noEffectReason(name string) string {
	switch name {
	case "nodefile":
		return "the scheduler chooses the nodes"
	case "deadline":
		return "the job waits for as long as it takes"
	case "reservation":
		return "a job uses its tenant's bookings without naming one; gpupool book lists them"
	case "distribution":
		return "ranks are distributed over the nodes in blocks"
	case "gpu-bind", "tres-bind":
		return "a task sees all GPUs of its node, unless the job has --gpus-per-task"
	case "mpi":
		return "srun provides no PMI; start MPI programs with mpirun"
	case "get-user-env":
		return "no login shell is run; start the script with #!/bin/bash -l"
	case "licenses", "no-kill", "x11", "resv-ports":
		return "gpupool has no equivalent"
	}
	return ""
}

// isHint reports whether an option only tunes performance, queueing or logging. Such options are
// ignored without a warning, so that the warnings that remain are worth reading.
func isHint(name string) bool {
	return slices.Contains([]string{
		"prefer", "batch", "cluster-constraint", "contiguous", "spread-job", "switches", "use-min-nodes", "network", "priority",
		"hint", "mem-bind", "cpu-bind", "accel-bind", "gres-flags", "threads-per-core", "cores-per-socket", "sockets-per-node", "ntasks-per-core",
		"ntasks-per-socket", "extra-node-info", "core-spec", "thread-spec", "tmp", "oversubscribe", "gpu-freq", "cpu-freq", "acctg-freq", "profile", "power",
		"propagate", "mcs-label", "delay-boot", "reboot", "verbose", "disable-status", "quit-on-interrupt", "threads", "msg-timeout", "slurmd-debug",
		"bell", "no-bell", "kill-command", "oom-kill-step", "segment", "stepmgr",
	}, name)
}

// unsupportedAdvice returns the alternative to an option that cannot be ignored safely, or "".
func unsupportedAdvice(name string) string {
	switch name {
	case "gpus-per-socket":
		return "use --gpus-per-node"
	case "container":
		return "use gpupool run --image"
	case "uid", "gid":
		return "a job runs as the user who submits it"
	case "export-file":
		return "use --export"
	case "test-only":
		return "submit with --hold, which checks the request and starts nothing"
	case "immediate":
		return "sinfo shows what is free"
	case "bb", "bbf", "multi-prog", "het-group", "bcast", "prolog", "epilog", "task-prolog", "task-epilog":
		return "do that in the job's script"
	}
	return ""
}

// matchesDefault reports whether an otherwise ignored option matches gpupool's behaviour.
func matchesDefault(s job.Option, opts job.Options) bool {
	value := strings.ToLower(s.Value)
	switch s.Name {
	case "gpu-bind":
		return value == "none" || value == "per_task:"+opts.Get("gpus-per-task")
	case "tres-bind":
		return value == "gres/gpu:none" || value == "gres/gpu:per_task:"+opts.Get("gpus-per-task")
	case "mpi":
		return value == "none"
	case "distribution":
		return job.HasAnyPrefix(value, "block", "*")
	case "get-user-env": // The exported environment takes precedence over a login shell's.
		return !opts.Has("export") || job.HasAnyPrefix(strings.ToUpper(opts.Get("export")), "ALL")
	}
	return false
}

// settleOptions joins the options of a submission, of which later ones win, and checks them.
func (inv *invocation) settleOptions(sources ...job.Options) (opts job.Options, err error) {
	for _, o := range slices.Concat(sources...) {
		expanded := job.Options{o}
		if o.Name == "tres-per-task" {
			if expanded, err = perTaskOptions(o.Value); err != nil {
				return nil, err
			}
		}
		opts = append(opts, expanded...)
	}
	return opts, inv.checkOptions(opts)
}

// perTaskOptions translates a value of --tres-per-task, such as cpu=4,gres/gpu:a100=1, into the older options. Slurm 23.02
// wrote a colon for the equals sign.
func perTaskOptions(value string) (opts job.Options, err error) {
	for item := range strings.SplitSeq(value, ",") {
		name, amount, _ := strings.Cut(strings.NewReplacer("gres/", "", "gres:", "", "=", ":").Replace(item), ":")
		switch {
		case name == "cpu" && amount != "":
			opts = append(opts, job.Option{Name: "cpus-per-task", Value: amount})
		case name == "gpu":
			opts = append(opts, job.Option{Name: "gpus-per-task", Value: cmp.Or(amount, "1")})
		default:
			return nil, console.BadOption("Invalid --tres-per-task specification %q: expected cpu=N or gres/gpu[:TYPE]=N, separated by commas", item)
		}
	}
	return opts, nil
}

// checkOptions refuses the unsupported options of a submission, and warns of the ineffective ones.
func (inv *invocation) checkOptions(opts job.Options) error {
	for i, s := range opts {
		overridden := opts[i+1:].Has(s.Name)
		if overridden || matchesDefault(s, opts) {
			continue
		}
		if advice := unsupportedAdvice(s.Name); advice != "" {
			return fmt.Errorf("--%s is not supported: %s", s.Name, advice)
		}
		if reason := noEffectReason(s.Name); reason != "" {
			inv.Warnf("--%s has no effect: %s", s.Name, reason)
		}
	}
	if mode := opts.Get("open-mode"); opts.Has("open-mode") && mode != "append" && mode != "truncate" {
		return console.BadOption("Invalid --open-mode specification %q: expected append or truncate", mode)
	}
	return nil
}

// environmentOptions reads variables such as SBATCH_PARTITION. A variable is named after its option,
// with the exceptions that sbatch(1) lists.
func environmentOptions(prefix string, table optionTable) (opts job.Options) {
	renamed := map[string]string{
		"TIMELIMIT":    "time",
		"ARRAY_INX":    "array",
		"MEM_PER_NODE": "mem",
		"REQ_SWITCH":   "switches",
		"DEBUG":        "verbose",
	}
	for _, entry := range os.Environ() {
		variable, value, _ := strings.Cut(entry, "=")
		suffix, ok := strings.CutPrefix(variable, prefix)
		if !ok {
			continue
		}
		name := cmp.Or(renamed[suffix], strings.ToLower(strings.ReplaceAll(suffix, "_", "-")))
		i := slices.IndexFunc(table, func(o option) bool { return o.names[0] == name })
		if i < 0 || name == "wrap" {
			continue
		}
		off := value == "0" || strings.EqualFold(value, "no")
		if (table[i].takesValue && value != "") || // An empty value counts as unset.
			(!table[i].takesValue && !off) { // A switch is on even if its variable is empty.
			opts = append(opts, job.Option{Name: name, Value: value})
		}
	}
	return opts
}
