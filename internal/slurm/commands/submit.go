package commands

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"syscall"
	"time"
	"unicode/utf8"

	"github.com/gpupool/gpupool/client"
	"github.com/gpupool/gpupool/client/apitype"
	"github.com/gpupool/gpupool/internal/core/work"
	"github.com/gpupool/gpupool/internal/site/program"
	"github.com/gpupool/gpupool/internal/slurm/console"
	"github.com/gpupool/gpupool/internal/slurm/job"
)

// labelPrefix starts the labels that record options for squeue, sacct and scontrol.
const labelPrefix = "slurm."

// submission is a job that is being translated into a task.
type submission struct {
	spec apitype.TaskSpec
	job  job.Job

	site          apitype.SlurmSite  // the cluster's pools, node types and aliases
	pools         []apitype.Pool     // with the caller's time limits; only for a list of partitions
	nodeTypes     []apitype.NodeType // node types that the job may run on; nil if unknown
	filteredByGPU bool               // nodeTypes has been filtered by GPU model
}

// prepare connects to the server and translates a job.
func (inv *invocation) prepare(ctx context.Context, opts job.Options, defaultName string, args []string) (*submission, *client.Client, error) {
	api, err := inv.Connect()
	if err != nil {
		return nil, nil, err
	}
	site, err := fetchSite(ctx, api, opts)
	if err != nil {
		return nil, nil, err
	}
	var pools []apitype.Pool
	if strings.Contains(opts.Get("partition"), ",") {
		if pools, err = api.Pools(ctx); err != nil {
			return nil, nil, err
		}
	}
	s, err := inv.newSubmission(site, pools, opts, defaultName, args)
	// The nodes of a job reach each other through the server. Other hosts cannot use its Unix socket, so they need a
	// saved login. SharedHome means that jobs run on several hosts with common home directories, and api.Here that
	// this client uses the socket.
	maySpanHosts := err == nil && site.SharedHome && s.job.Layout.Nodes > 1 && s.hostCount() > 1
	if maySpanHosts && api.Here() && !inv.cli.HasLogin() {
		err = errors.New("a job of several nodes must reach the server from each of them: run gpupool login once")
	}
	return s, api, err
}

func (s *submission) hostCount() (n int) {
	for _, nodes := range s.nodeTypes {
		n += len(nodes.Hosts)
	}
	return n
}

// newSubmission translates the options that sbatch, srun and salloc share. args become the supervisor's arguments.
func (inv *invocation) newSubmission(site apitype.SlurmSite, pools []apitype.Pool, opts job.Options, defaultName string, args []string) (*submission, error) {
	self, err := os.Executable()
	if err != nil {
		return nil, err
	}
	if opts.Get("account") == "" && site.Team != "" {
		opts = append(slices.Clip(opts), job.Option{Name: "account", Value: site.Team})
	}
	s := &submission{site: site, pools: pools, job: job.Job{FromSalloc: inv.Name == "salloc"}}
	s.job.Options = slices.DeleteFunc(slices.Clone(opts), func(o job.Option) bool { return o.Name == "wrap" })
	s.spec = apitype.TaskSpec{
		Name:     cmp.Or(opts.Get("job-name"), defaultName),
		Command:  append([]string{self, "slurm", job.SupervisorCommand}, args...),
		Hold:     opts.Has("hold"),
		TTL:      "none",   // The job never expires in the queue.
		SignalTo: "leader", // Only the supervisor gets SIGTERM, and passes it on.
		Labels:   map[string]string{},
	}
	for _, name := range []string{"account", "comment", "wckey", "output", "error", "input", "partition", "cpus-per-task"} {
		if value := opts.Get(name); value != "" {
			s.spec.Labels[labelPrefix+name] = value
		}
	}
	if s.job.FromSalloc {
		s.spec.Labels[labelPrefix+"salloc"] = "1"
	}
	for _, translate := range []func(*submission, job.Options) error{inv.setResources, setPriority, setTimes, inv.setDirectory, inv.setMail} {
		if err := translate(s, opts); err != nil {
			return nil, err
		}
	}
	for _, word := range append([]string{s.spec.Dir, opts.Get("output"), opts.Get("error"), opts.Get("input")}, args...) {
		if !utf8.ValidString(word) {
			return nil, fmt.Errorf("%q is not UTF-8 and cannot be sent unchanged: put it into the script", word)
		}
	}
	return s, nil
}

func setPriority(s *submission, opts job.Options) error {
	if opts.Has("nice") {
		nice, err := strconv.Atoi(cmp.Or(opts.Get("nice"), "100"))
		if err != nil {
			return console.BadOption("Invalid --nice value %q: expected an integer", opts.Get("nice"))
		}
		s.spec.Priority = priorityOfNice(nice)
	}
	if qos := opts.Get("qos"); slices.Contains([]string{"high", "normal", "low"}, qos) {
		s.spec.Priority = qos
	}
	return nil
}

// priorityOfNice maps a negative nice value to high, zero to normal, and a positive one to low.
func priorityOfNice(nice int) string {
	return []string{"high", "normal", "low"}[cmp.Compare(nice, 0)+1]
}

func setTimes(s *submission, opts job.Options) error {
	limit, err := job.TimeLimit(opts)
	if err != nil {
		return err
	}
	s.spec.LimitPerAttempt = true
	if limit > 0 {
		s.spec.MaxRuntime = limit.String()
	} else if opts.Has("time") { // It asks for the partition's maximum, not its default.
		s.spec.MaxRuntime = "none"
	}
	if opts.Has("time-min") {
		least, ok := job.ParseTimeLimit(opts.Get("time-min"))
		switch {
		case !ok:
			return console.BadOption("Invalid --time-min specification %q: expected a time as for --time", opts.Get("time-min"))
		case limit > 0 && least > limit:
			return console.Failf("Invalid time-min specification: %s exceeds the job's --time of %s", shortDuration(least), shortDuration(limit))
		case least > 0:
			s.spec.MinRuntime = least.String()
		}
	}
	if opts.Has("begin") {
		at, ok := parseTime(opts.Get("begin"), time.Now(), true /* future */)
		if !ok {
			return console.BadOption("Invalid --begin specification %q: expected a time such as 16:00, now+1hour or 2027-01-20T12:34",
				opts.Get("begin"))
		}
		s.spec.Begin = at.UTC().Format(time.RFC3339)
	}
	if opts.Has("signal") {
		_, err = job.ParseTimeSignal(opts.Get("signal"))
	}
	return err
}

func (inv *invocation) setDirectory(s *submission, opts job.Options) (err error) {
	s.spec.Dir, err = filepath.Abs(opts.Get("chdir"))
	if err != nil {
		return fmt.Errorf("cannot find the working directory: %w", err)
	}
	s.job.SubmitDir, _ = os.Getwd()
	s.job.SubmitHost, _ = os.Hostname()
	if info, err := os.Stat(s.spec.Dir); err != nil || !info.IsDir() {
		inv.Warnf("%s is not a directory: the job fails unless it exists when the job starts", s.spec.Dir)
	}
	return nil
}

// attachEnvironment adds the exported variables, the job's description and its script to the task. They are sent in
// TaskSpec.Shell, which only the task itself can read and which is stored once for an array.
func (s *submission) attachEnvironment(script []byte) error {
	env := job.ExportedEnvironment(job.WithoutJobVariables(os.Environ()), s.job.Options.Get("export"))
	if names := job.ExportedNames(s.job.Options.Get("export")); len(names) > 0 { // Another tenant's job gets only these.
		env = append(env, program.NamedVariable+"="+strings.Join(names, ","))
	}
	// Leave --export out of the job's description, because its value may be too long for one environment variable.
	s.job.Options = slices.DeleteFunc(s.job.Options, func(o job.Option) bool { return o.Name == "export" })
	// Record which torch.distributed variables the user has set, so that the job can tell them from gpupool's defaults.
	s.job.UserGangVariables = slices.DeleteFunc(job.GangVariables(env), func(name string) bool { return program.Getenv(env, name) == "" })
	encoded, err := s.job.Encode(script)
	if err != nil {
		return err
	}
	mask := syscall.Umask(0o077) // The umask can be read only by setting it.
	syscall.Umask(mask)
	s.spec.Shell = &apitype.Shell{
		Dir:     s.spec.Dir,
		Environ: []byte(strings.Join(append(env, encoded...), "\x00")),
		Umask:   fmt.Sprintf("%03o", mask),
	}
	return nil
}

// explainRefusal prefixes an API error with Slurm's wording for it. It returns other errors unchanged.
func (s *submission) explainRefusal(prefix string, err error) error {
	refused, ok := errors.AsType[*client.Error](err)
	if !ok {
		return err
	}
	text := refused.Detail
	switch gpuType := s.job.Request.GPUType; {
	case refused.Code == work.CodeImpossible && gpuType != "":
		text = fmt.Sprintf("%s%s; an admin can map GPU type %s to a pool or a model with slurm.gpu_types in the server's configuration",
			console.ImpossibleRequest, text, gpuType)
	case refused.Code == work.CodeImpossible:
		text = console.ImpossibleRequest + text
	case isDependencyRefusal(err):
		text = dependencyProblem + text
	}
	return console.Failf("%s%s", prefix, text)
}
