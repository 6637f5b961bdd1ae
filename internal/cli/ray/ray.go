// Package ray implements gpupool ray. It parses flags and submits tasks; the controller is in internal/ray.
package ray

import (
	"context"
	"crypto/rand"
	"fmt"
	"io"
	"os"
	"slices"
	"strings"
	"time"

	"github.com/spf13/cobra"
	"github.com/spf13/pflag"

	"github.com/gpupool/gpupool/client"
	"github.com/gpupool/gpupool/client/apitype"
	"github.com/gpupool/gpupool/internal/cli/cmdenv"
	"github.com/gpupool/gpupool/internal/cli/format"
	"github.com/gpupool/gpupool/internal/cli/task"
	"github.com/gpupool/gpupool/internal/ray"
)

// app holds the commands of this package.
type app struct{ *cmdenv.Env }

// Commands returns gpupool ray.
func Commands(env *cmdenv.Env) []*cobra.Command { return []*cobra.Command{(&app{env}).rayCmd()} }

func (a *app) rayCmd() *cobra.Command {
	c := cmdenv.GroupCmd("ray", "Run Ray clusters that autoscale on the pool's GPUs",
		a.rayRun(), a.rayUp(), a.rayStatus(), a.rayDown(), a.rayAttach(), a.rayHead(), a.rayWorker())
	c.Long = `A Ray cluster on the pool's GPUs. The head uses no GPU. Workers start as tasks when Ray needs GPUs,
and stop when they are idle or preempted, after which Ray reschedules their work.
Ray must be installed in your script's environment: pip install ray.`
	c.Example = `  gpupool ray run python3 train.py       run an unmodified script in its own cluster
  gpupool ray up demo                    start a long-lived cluster
  gpupool ray status                     show running and pending workers`
	return c
}

// rayFlags holds the flags that configure a cluster. Those in forwarded are passed on to the command of its head task.
type rayFlags struct {
	ray.Options
	forwarded *pflag.FlagSet
	streams   task.StreamFlags
	detach    bool
}

func (r *rayFlags) register(c *cobra.Command) {
	f := pflag.NewFlagSet("", pflag.ContinueOnError)
	f.StringVar(&r.Name, "name", "ray", "name of the cluster")
	f.IntVar(&r.MaxGPUs, "max", 0, "maximum number of GPUs (default: all of the pool)")
	f.IntVar(&r.MinGPUs, "min", 0, "minimum number of GPUs, kept even when idle")
	f.DurationVar(&r.IdleTimeout, "idle", time.Minute, "idle time after which a worker releases its GPU")
	f.StringVar(&r.Slice, "slice", "", "slice that num_gpus=1 gets: 3g.40gb, 1/7, 20GiB (default: a whole GPU)")
	f.DurationVar(&r.Grace, "grace", 30*time.Second, "time for Ray to drain a worker that is preempted")
	f.StringVar(&r.Worker.Tenant, "tenant", "", "tenant to run as (needs an admin token)")
	f.StringVar(&r.Worker.Pool, "pool", "", "pool to run in (default: the first)")
	f.StringVar(&r.Worker.Priority, "priority", "", "high, normal or low (default normal)")
	f.StringVar(&r.Worker.Class, "class", "", "training, inference or interactive")
	r.forwarded = f
	c.PreRunE = func(*cobra.Command, []string) error { return r.check() }
	c.Flags().AddFlagSet(f)
	c.Flags().SetInterspersed(false) // Flags after the command are the command's.
	cmdenv.CompleteSchedulingFlags(c)
}

// registerStart adds the flags of run and attach that are not forwarded to the head task.
func (r *rayFlags) registerStart(c *cobra.Command) {
	c.Flags().BoolVarP(&r.detach, "detach", "d", false, "run in the background: print the task ID and return")
	c.Flags().StringVar(&r.Worker.Image, "image", "", "on Kubernetes: worker image, with the same Ray and Python versions as here")
	c.Flags().StringArrayVarP(&r.Worker.Env, "env", "e", nil, "environment of the workers, KEY=VALUE")
}

func (r *rayFlags) check() error {
	w := r.Worker
	w.Command = []string{"ray"} // A valid spec needs some command.
	w.GPUs = r.Slice
	_, err := w.Work() // Work parses and validates the spec.
	switch {
	case err != nil:
		return cmdenv.Usage(err)
	case r.Name == "":
		return cmdenv.Usagef("a cluster needs a name")
	case r.MinGPUs < 0 || r.MaxGPUs < 0 || r.MaxGPUs > 0 && r.MinGPUs > r.MaxGPUs:
		return cmdenv.Usagef("invalid --min %d and --max %d: expected 0 <= min <= max", r.MinGPUs, r.MaxGPUs)
	case r.IdleTimeout < time.Second || r.Grace < time.Second:
		return cmdenv.Usagef("--idle %s and --grace %s: expected at least 1s for each", r.IdleTimeout, r.Grace)
	}
	return nil
}

// rayTask returns the task that runs a cluster's head, its autoscaler and the script.
func (a *app) rayTask(api *client.Client, r *rayFlags, headArgs ...string) (apitype.TaskSpec, error) {
	spec := r.Worker
	spec.Shell = task.LocalShell(api) // this shell's directory and environment; nil if the server is remote
	if spec.Shell == nil {
		return spec, fmt.Errorf("a Ray cluster must be started on the server's machine, and %s is remote: "+
			"log in there, or on Kubernetes pass the workers' --image",
			api.Server())
	}

	token, err := a.ExplicitToken()
	if err != nil {
		return spec, err
	}
	// The autoscaler calls the API to start workers. Environ holds KEY=VALUE entries separated by NUL bytes.
	spec.Shell.Environ = append(spec.Shell.Environ, "\x00GPUPOOL_SERVER="+api.Server()+"\x00GPUPOOL_TOKEN="+token...)

	if slices.Contains(os.Environ(), ray.NoAuthentication) { // A task of another tenant gets only the variables that are named.
		spec.Env = append(slices.Clip(spec.Env), ray.NoAuthentication)
	}

	self, err := os.Executable()
	if err != nil {
		return spec, err
	}
	id := newClusterID()
	spec.Command = []string{self, "ray", "head", "--id=" + id}
	r.forwarded.VisitAll(func(f *pflag.Flag) {
		if f.Changed {
			spec.Command = append(spec.Command, "--"+f.Name+"="+f.Value.String())
		}
	})
	spec.Command = append(spec.Command, headArgs...)

	spec.Name = r.Name
	spec.MaxRuntime = "none" // A cluster has no flag by which to ask for more than the pool's default_run.
	spec.GPUs = "0"
	spec.Labels = map[string]string{ray.Label: id}
	spec.Grace = r.Grace.String()
	spec.SignalTo = "leader" // Only the first process, gpupool ray head, gets SIGTERM.
	return spec, nil
}

// newClusterID returns a random ID, with which all tasks of a new cluster are labelled.
func newClusterID() string { return strings.ToLower(rand.Text()[:8]) }

func (a *app) rayRun() *cobra.Command {
	var r rayFlags
	c := &cobra.Command{
		Use:   "run [flags] COMMAND [ARG...]",
		Short: "Run a Ray script in a cluster that stops when the script exits",
		Args:  cobra.MinimumNArgs(1),
		Example: `  gpupool ray run python3 train.py
  gpupool ray run --max 4 --slice 1/7 python3 tune.py
  gpupool ray run -d --name sweep python3 tune.py
  gpupool ray run --image rayproject/ray:2.61.0-py312-gpu python3 train.py`,
		RunE: func(c *cobra.Command, args []string) error {
			return a.rayStart(c.Context(), &r, "", args)
		},
	}
	r.registerStart(c)
	r.streams.Register(c)
	r.register(c)
	return c
}

// rayStart runs a cluster's task, in the foreground or detached. If the workers are pods, the head and the script
// run in this process instead, so that they need no image.
// address is that of an existing head (ray attach), or empty to start a new one.
func (a *app) rayStart(ctx context.Context, r *rayFlags, address string, command []string) error {
	api, err := a.Connect()
	if err != nil {
		return err
	}
	if r.forwarded.Changed("name") {
		if err := checkNameFree(ctx, api, r); err != nil {
			return err
		}
	}

	if r.Worker.Image != "" { // The workers are pods.
		if r.detach {
			return cmdenv.Usagef("--detach cannot be used with --image, because the head runs in this process")
		}
		x := ray.Cluster{
			API:        api,
			ID:         newClusterID(),
			Options:    r.Options,
			Address:    address,
			Command:    command,
			LocalTimes: format.LocalTimes,
			In:         a.In,
			Out:        a.Out,
			Err:        a.Err,
		}
		return cmdenv.ExitWith(x.Run(ctx))
	}

	var headArgs []string
	if address != "" {
		headArgs = append(headArgs, "--address="+address)
	}
	if len(command) > 0 {
		headArgs = append(append(headArgs, "--"), command...)
	}
	spec, err := a.rayTask(api, r, headArgs...)
	if err != nil {
		return err
	}
	return task.Run(ctx, a.Env, api, spec, r.streams, r.detach)
}

func (a *app) rayAttach() *cobra.Command {
	var r rayFlags
	c := &cobra.Command{
		Use:   "attach [flags] ADDRESS",
		Short: "Autoscale an existing Ray cluster with the pool's GPUs",
		Args:  cobra.ExactArgs(1),
		Long: `Autoscales a cluster that you started yourself, until Ctrl-C. Start its head without Ray's monitor:
  ray get-auth-token --generate       once, from Ray 2.61 on
  RAY_enable_autoscaler_v2=1 ray start --head --num-gpus=0 --no-monitor --disable-usage-stats`,
		Example: `  gpupool ray attach 192.0.2.7:6379`,
		RunE: func(c *cobra.Command, args []string) error {
			return a.rayStart(c.Context(), &r, args[0], nil)
		},
	}
	r.registerStart(c)
	r.register(c)
	return c
}

func (a *app) rayUp() *cobra.Command {
	var r rayFlags
	c := &cobra.Command{
		Use:   "up [flags] [NAME]",
		Short: "Start a long-lived Ray cluster and print how to connect",
		Args:  cobra.MaximumNArgs(1),
		RunE: a.WithClient(func(ctx context.Context, api *client.Client, args []string) error {
			if len(args) > 0 {
				_ = r.forwarded.Set("name", args[0]) // A string flag takes any value.
			}
			if err := checkNameFree(ctx, api, &r); err != nil {
				return err
			}
			spec, err := a.rayTask(api, &r)
			if err != nil {
				return err
			}
			t, err := task.Submit(ctx, a.Env, api, spec)
			if err != nil {
				return err
			}
			return a.waitForCluster(ctx, api, t)
		}),
	}
	r.register(c)
	return c
}

// checkNameFree rejects the name of a running cluster, which would be ambiguous for ray down.
func checkNameFree(ctx context.Context, api *client.Client, r *rayFlags) error {
	existing, err := tenantHeads(ctx, api, r.Worker.Tenant, r.Name)
	if err != nil {
		return err
	}
	if len(existing) > 0 {
		return fmt.Errorf("Ray cluster %s already exists: gpupool ray status %s shows how to connect", r.Name, r.Name) //nolint:staticcheck // Ray is a name.
	}
	return nil
}

// tenantHeads returns the head tasks of a tenant's running clusters that have the given name. The tenant defaults to
// the caller's.
func tenantHeads(ctx context.Context, api *client.Client, tenant, name string) ([]apitype.Task, error) {
	if tenant == "" {
		me, err := api.Whoami(ctx)
		if err != nil {
			return nil, err
		}
		tenant = me.Pays // the tenant that the caller's tasks are charged to
	}
	return rayHeads(ctx, api, tenant, name)
}

// waitForCluster waits until a cluster is up.
func (a *app) waitForCluster(ctx context.Context, api *client.Client, t apitype.Task) (err error) {
	if t.State == "queued" {
		a.PrintErrf("task %d is queued: %s\n", t.ID, t.Reason.Message)
	}

	// The cluster is up once its head has written the connection file.
	for ray.ConnectionFile(t.Labels[ray.Label]) == "" {
		if t, err = api.WaitTask(ctx, t.ID, 300*time.Millisecond); err != nil {
			return err
		}
		if t.Terminal() {
			return fmt.Errorf("the Ray cluster %s %s (see gpupool logs %d): %s", t.Name, t.State, t.ID, t.Reason.Message)
		}
	}
	return a.Print(t, func(w io.Writer, _ bool) { writeCluster(w, t) })
}

// writeCluster prints a cluster's state and how to connect to it.
func writeCluster(w io.Writer, t apitype.Task) {
	fmt.Fprintf(w, "%s: Ray in task %d, %s\n", format.Printable(t.Name), t.ID, t.State)
	if path := ray.ConnectionFile(t.Labels[ray.Label]); path != "" {
		fmt.Fprintf(w, "to use it from a shell here: . %s\n", path)
	}
}

// rayHeads returns the heads of running clusters. An empty tenant or name matches all.
func rayHeads(ctx context.Context, api *client.Client, tenant, name string) ([]apitype.Task, error) {
	tasks, err := client.All(api.Tasks(ctx, client.TaskQuery{States: []string{"active"}, Tenant: tenant, Name: name}))
	return slices.DeleteFunc(tasks, func(t apitype.Task) bool { return !task.IsRayHead(t) }), err
}

func (a *app) rayStatus() *cobra.Command {
	return &cobra.Command{
		Use:   "status [NAME]",
		Short: "Show Ray clusters with their running and pending workers",
		Args:  cobra.MaximumNArgs(1),
		RunE: a.WithClient(func(ctx context.Context, api *client.Client, args []string) error {
			heads, err := rayHeads(ctx, api, "", strings.Join(args, ""))
			if err != nil {
				return err
			}
			tasks, err := client.All(api.Tasks(ctx, client.TaskQuery{States: []string{"active"}}))
			if err != nil {
				return err
			}
			tasks = slices.DeleteFunc(tasks, func(t apitype.Task) bool {
				return !slices.ContainsFunc(heads, func(h apitype.Task) bool { return h.Labels[ray.Label] == t.Labels[ray.Label] })
			})
			return a.Print(tasks, func(w io.Writer, wide bool) {
				if len(heads) == 0 {
					a.PrintErrln("no matching Ray cluster is running; start one with gpupool ray up NAME")
					return
				}
				for _, h := range heads {
					writeCluster(w, h)
				}
				task.WriteTable(a.Env, w, tasks, wide, false) // false: the list has no ended tasks
			})
		}),
	}
}

func (a *app) rayDown() *cobra.Command {
	return &cobra.Command{
		Use:   "down NAME",
		Short: "Stop a Ray cluster and its workers",
		Args:  cobra.ExactArgs(1),
		RunE: a.WithClient(func(ctx context.Context, api *client.Client, args []string) error {
			heads, err := tenantHeads(ctx, api, "", args[0])
			if err != nil {
				return err
			}
			if len(heads) == 0 {
				return fmt.Errorf("you have no Ray cluster %s: gpupool ray status lists them", args[0])
			}
			if len(heads) > 1 { // Clusters of ray run share the default name.
				ids := format.List(heads, ", ", func(h apitype.Task) string { return fmt.Sprint(h.ID) })
				return fmt.Errorf("several Ray clusters have the name %s: stop one with gpupool cancel ID, where ID is one of %s",
					args[0], ids)
			}
			if _, err := api.Cancel(ctx, heads[0].ID); err != nil {
				return err
			}
			return a.PrintResult(map[string]string{"down": args[0]}, "stopping Ray cluster %s and releasing its GPUs", args[0])
		}),
	}
}

// rayHead is the hidden command that a cluster's head task runs.
func (a *app) rayHead() *cobra.Command {
	var r rayFlags
	x := ray.Cluster{LocalTimes: format.LocalTimes, In: a.In, Out: a.Out, Err: a.Err}
	c := &cobra.Command{
		Use:    "head [COMMAND...]",
		Short:  "Run the head and autoscaler of a Ray cluster",
		Hidden: true,
		RunE: a.WithClient(func(ctx context.Context, api *client.Client, args []string) error {
			x.API = api
			x.Options = r.Options
			x.Command = args
			return cmdenv.ExitWith(x.Run(ctx))
		}),
	}
	r.register(c)
	c.Flags().StringVar(&x.ID, "id", "", "label of all its tasks")
	c.Flags().StringVar(&x.Address, "address", "", "address of an existing head")
	return c
}

// rayWorker is the hidden command that a worker task runs.
func (a *app) rayWorker() *cobra.Command {
	x := ray.Worker{Address: os.Getenv("RAY_ADDRESS"), Log: a.Err}
	c := &cobra.Command{
		Use:    "worker",
		Short:  "Run a Ray worker",
		Hidden: true,
		Args:   cobra.NoArgs,
		RunE: a.WithClient(func(ctx context.Context, api *client.Client, _ []string) error {
			x.API = api
			return cmdenv.ExitWith(x.Run(ctx))
		}),
	}
	f := c.Flags()
	f.StringVar(&x.Slice, "slice", "", "the slice that the worker runs on")
	f.Uint64Var(&x.Cluster, "cluster", 0, "task of its cluster")
	f.IntVar(&x.CPUs, "cpus", 1, "CPU cores to advertise to Ray")
	f.IntVar(&x.MinGPUs, "min", 0, "GPUs that the cluster keeps")
	f.DurationVar(&x.IdleTimeout, "idle", time.Minute, "idle time after which the worker releases its GPU")
	f.DurationVar(&x.Grace, "grace", 30*time.Second, "between SIGTERM and SIGKILL")
	return c
}
