package admin

import (
	"cmp"
	"context"
	"fmt"
	"io"
	"os"
	"time"

	"github.com/spf13/cobra"

	"github.com/gpupool/gpupool/client"
	"github.com/gpupool/gpupool/client/apitype"
	"github.com/gpupool/gpupool/internal/cli/cmdenv"
	"github.com/gpupool/gpupool/internal/cli/doctor"
	"github.com/gpupool/gpupool/internal/cli/task"
	"github.com/gpupool/gpupool/internal/core/work"
	"github.com/gpupool/gpupool/internal/server/datadir"
)

// DoctorOptions are the configuration that serve would use, and the server to check.
type DoctorOptions struct {
	ServeOptions
	Server string // the server's address; empty means the one that uses the data directory
	TLS    client.TLS

	OnlyItsServer bool // the data directory was named, so the system-wide server is not meant

	FloorProblem func(context.Context) string // asks a server that has passed its health check; may be nil
}

// paintLevel colours text with an ANSI code: green for ok, dim for skip, yellow for warn and red for fail.
func (a *app) paintLevel(l doctor.Level, text string) string {
	codes := map[doctor.Level]string{doctor.OK: "32", doctor.Skip: "2", doctor.Warn: "33", doctor.Fail: "31"}
	return a.Colours().Paint(codes[l], text)
}

// floorProblem is "" on any error, because most servers have no models, and most users may not see their tenant.
func (a *app) floorProblem(ctx context.Context) string {
	ctx, cancel := context.WithTimeout(ctx, 5*time.Second)
	defer cancel()
	api, err := a.Connect()
	if err != nil {
		return ""
	}
	t, _ := api.Tenant(ctx, work.ModelsTenant)
	return t.FloorProblem
}

// quotasWithTeams lists the teams and the tenants. It is empty on any error, because there may be no server.
func (a *app) quotasWithTeams(ctx context.Context) []apitype.Tenant {
	ctx, cancel := context.WithTimeout(ctx, 5*time.Second)
	defer cancel()
	api, err := a.Connect()
	if err != nil {
		return nil
	}
	teams, err := api.Teams(ctx)
	if err != nil {
		return nil
	}
	tenants, _ := api.Tenants(ctx)
	return append(teams, tenants...)
}

func (a *app) doctorCmd() *cobra.Command {
	var s serveFlags
	var reportFile string
	var runTests bool
	c := &cobra.Command{
		Use:   "doctor",
		Short: "Check this machine's GPUs and setup, and suggest fixes",
		Args:  cobra.NoArgs,
		Long: `Check the driver, what each GPU can do (MIG, MPS, checkpointing, NVLink), containers, cgroups,
privileges, the clock, the disk and the server. Each check is ok, warn or fail, followed by the
commands that fix it. Run it as the user who runs the server. It changes nothing, except that it
writes and removes a small file in the data directory.

--run also submits short tasks to this machine's server, on free GPUs only. They test a CUDA kernel
on each GPU, fractions, the device fence, and parking. They need only the NVIDIA driver. It then
puts an idle model to sleep and wakes it. A step that finds no free GPU says how to free one.

--report writes versions, capabilities and raw NVML answers to a file, for a bug report, also if
--run fails or finds no server. It contains no host names, user names, paths, processes or UUIDs.

With --kubernetes, or in the server's pod, it checks the cluster instead: its version, nodes,
scheduling gate and RBAC, and what would happen to a pod. With kubernetes.shared_home, it also runs
a short pod on each node, to compare its users, homes and gpupool binary with this machine's.

Exit codes: 0 if no check fails (there may be warnings), 1 if one does, 2 for a usage error.`,
		Example: `  sudo gpupool doctor
  sudo gpupool doctor --run --report gpupool-report.txt
  gpupool doctor --config /etc/gpupool/config.yaml --verbose
  gpupool doctor --kubernetes
  gpupool doctor -o json | jq '.results[] | select(.level == "fail")'`,
		RunE: func(c *cobra.Command, _ []string) error {
			return a.runDoctor(c, &s, runTests, reportFile)
		},
	}
	s.register(c, "show skipped checks, and the details of each check")
	c.Flags().StringVar(&reportFile, "report", "", "write a hardware report without user data to this `file`")
	c.Flags().BoolVar(&runTests, "run", false, "also test the free GPUs with real tasks, through the running server")
	return c
}

// runDoctor examines the machine and prints the results. It also writes them to reportFile, unless that is empty.
func (a *app) runDoctor(c *cobra.Command, s *serveFlags, runTests bool, reportFile string) error {
	s.file = a.serviceConfigFile(a.installer(false /* dryRun */).InstalledUnit(), s.file)
	o, err := s.options(c, a)
	if err != nil {
		return err
	}
	r, err := a.Doctor(c.Context(), DoctorOptions{
		ServeOptions:  o,
		Server:        a.Flags.Server,
		OnlyItsServer: a.NamesDataDir(),
		TLS:           cmdenv.FindTLS(datadir.Server{}),
		FloorProblem:  a.floorProblem,
	})
	if err != nil {
		return err
	}
	r.AddServer(doctor.Server{Unmatched: a.unmatched(c.Context(), o.Config), Quotas: a.quotasWithTeams(c.Context())})
	var runErr error // It comes last, because a report is wanted most when something has gone wrong.
	if runTests {
		runErr = a.runGPUTests(c.Context(), &r)
	}
	if err := a.Print(r, func(w io.Writer, wide bool) { r.Write(w, s.verbose || wide, a.paintLevel) }); err != nil {
		return err
	}
	if reportFile != "" {
		if err := os.WriteFile(reportFile, []byte(r.Export(a.Version)), 0o644); err != nil { //nolint:gosec // it has no secrets, and is often written by sudo
			return fmt.Errorf("cannot write the report: %w", err)
		}
		a.PrintErrf("wrote the hardware report to %s\n", reportFile)
	}
	return cmp.Or(runErr, cmdenv.Exit(r.ExitCode()))
}

// runGPUTests submits this binary's CUDA probe as tasks of the caller, and adds the results to r.
func (a *app) runGPUTests(ctx context.Context, r *doctor.Report) error {
	self, err1 := os.Executable()
	api, err2 := a.Connect()
	if err := cmp.Or(err1, err2); err != nil {
		r.AddUnreachableServer(err)
		return err
	}
	a.PrintErrln("running test tasks on the free GPUs; this can take a few minutes")
	// The probe is part of the helper process __checkpoint, which loads the CUDA driver library.
	return r.AddSmokeTest(ctx, doctor.SmokeTest{
		API:     api,
		Spec:    apitype.TaskSpec{Command: []string{self, "__checkpoint"}, Shell: task.LocalShell(api)},
		FreeRAM: a.FreeRAM,
	})
}
