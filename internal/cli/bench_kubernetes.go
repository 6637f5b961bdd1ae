package cli

import (
	"errors"
	"os"

	"github.com/spf13/cobra"

	install "github.com/gpupool/gpupool/deploy/kubernetes"
	"github.com/gpupool/gpupool/internal/lab/pods"
)

func (a *App) benchKubernetesCmd() *cobra.Command {
	var report string
	var o pods.Options
	c := &cobra.Command{
		Use: "kubernetes", Short: "How fast pods are placed on a cluster, with gpupool and without", Args: cobra.NoArgs,
		Long: `Starts a real Kubernetes control plane on this machine, with simulated nodes of 8 GPUs, and
measures how many pods a second get from their creation onto a node: by the cluster alone, and
through gpupool's line. Then it fills the cluster, and measures how long a job of 8 GPUs waits
that has a right to them, and how long a gang of 80 GPUs until it is told why it cannot begin.
At last it measures the rates on a cluster that has its GPUs by dynamic resource allocation (DRA)
in place of a device plugin.

The control plane is built by make test-kubernetes in a checkout of gpupool, once. Its programs
share this machine with gpupool, so compare the ratios and not the rates.

Not measured: real nodes, images, and the time that programs take to end.`,
		Example: `  gpupool lab bench kubernetes --json
  gpupool lab bench kubernetes --nodes 100 --pods 600 --waiting 1000`,
		RunE: func(c *cobra.Command, _ []string) error {
			if o.Nodes < 10 || o.Pods < 1 || o.Pods > 8*o.Nodes || o.Waiting < 0 {
				return usagef("%d nodes, %d pods and %d that wait: expected 10 nodes or more, and a GPU for each pod", o.Nodes, o.Pods, o.Waiting)
			}
			program, err := os.Executable()
			if err != nil {
				return errors.Join(errors.New("this program's own file cannot be found, and it is the server to measure"), err)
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
	f.IntVar(&o.Pods, "pods", 2000, "pods that each way places")
	f.IntVar(&o.Waiting, "waiting", 0, "pods that wait in gpupool's line meanwhile")
	f.BoolVar(&o.Exact, "exact-devices", false, "with DRA the pool chooses each GPU, not only its node")
	withReport(c, &report)
	return c
}
