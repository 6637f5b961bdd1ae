package lab

import (
	"errors"
	"os"

	"github.com/spf13/cobra"

	install "github.com/gpupool/gpupool/deploy/kubernetes"
	"github.com/gpupool/gpupool/internal/cli/base"
	"github.com/gpupool/gpupool/internal/lab/pods"
)

func (a *app) benchKubernetesCmd() *cobra.Command {
	var report string
	var o pods.Options
	c := &cobra.Command{
		Use: "kubernetes", Short: "Measure pod scheduling throughput with and without gpupool", Args: cobra.NoArgs,
		Long: `Starts a real Kubernetes control plane on this machine, with simulated nodes of 8 GPUs, and measures
how many pods per second go from creation to a node: with kube-scheduler alone, and through
gpupool's queue, for bare pods and for those of Jobs. It then fills the cluster and
measures how long an 8-GPU job within its guaranteed quota waits, and how long until a gang of 80
GPUs is told why it cannot start. Finally it repeats the throughput test with dynamic resource
allocation (DRA) in place of a device plugin, without and with kubernetes.exact_devices.

Install a control plane once with scripts/controlplane.sh in a checkout; add the word source for
Kubernetes 1.37, which has admission policies. It shares this machine with gpupool, so compare the
ratios, not the rates.

Not measured: real nodes, image pulls and container shutdown.`,
		Example: `  gpupool lab bench kubernetes --json
  gpupool lab bench kubernetes --nodes 100 --pods 600 --waiting 1000`,
		RunE: func(c *cobra.Command, _ []string) error {
			if o.Nodes < 10 || o.Pods < 1 || o.Pods > 8*o.Nodes || o.Waiting < 0 {
				return base.Usagef("invalid sizes (%d nodes, %d pods, %d queued): expected at least 10 nodes, and a GPU for each pod", o.Nodes, o.Pods, o.Waiting)
			}
			program, err := os.Executable()
			if err != nil {
				return errors.Join(errors.New("cannot find the gpupool executable, which the benchmark runs as its server"), err)
			}
			o.Program, o.Objects = program, install.Objects
			return a.measure("kubernetes", report, func(progress func(done, total int)) (finding, error) {
				o.Progress = progress
				return pods.Measure(c.Context(), o)
			})
		},
	}
	f := c.Flags()
	f.IntVar(&o.Nodes, "nodes", 1000, "simulated nodes of 8 GPUs")
	f.IntVar(&o.Pods, "pods", 2000, "pods to schedule in each configuration")
	f.IntVar(&o.Waiting, "waiting", 0, "pods kept queued in gpupool during the run")
	f.BoolVar(&o.Exact, "exact-devices", false, "with DRA, measure gpupool only with kubernetes.exact_devices")
	withReport(c, &report)
	return c
}
