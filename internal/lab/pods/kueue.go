package pods

import (
	"context"

	"github.com/gpupool/gpupool/internal/site/kubernetes/controlplane"
)

// startKueue starts Kueue. The first call installs it, with one ClusterQueue over all GPUs for both bare pods and
// Jobs.
func (c *cluster) startKueue(ctx context.Context) error {
	if c.kueueInstalled {
		return c.StartComponent(ctx, controlplane.Kueue)
	}
	if err := c.InstallKueue(ctx, "by-kueue"); err != nil {
		return err
	}
	if err := c.StartComponent(ctx, controlplane.Kueue); err != nil {
		return err
	}
	for _, x := range []object{
		{"kind": "ResourceFlavor", "metadata": object{"name": "all"}},
		{"kind": "ClusterQueue", "metadata": object{"name": "all"}, "spec": object{"namespaceSelector": object{}, "resourceGroups": []object{{
			"coveredResources": []string{"nvidia.com/gpu"}, "flavors": []object{{"name": "all", "resources": []object{{"name": "nvidia.com/gpu", "nominalQuota": 8 * c.opts.Nodes}}}},
		}}}},
		{"kind": "LocalQueue", "metadata": object{"name": "all", "namespace": "by-kueue"}, "spec": object{"clusterQueue": "all"}},
		{"kind": "LocalQueue", "metadata": object{"name": "all", "namespace": "by-kueue" + jobsSuffix}, "spec": object{"clusterQueue": "all"}},
	} {
		x["apiVersion"] = "kueue.x-k8s.io/v1beta2"
		if err := c.Create(ctx, x); err != nil {
			return err
		}
	}
	c.kueueInstalled = true
	return nil
}

// kueueLabels returns the labels that submit a pod or a Job to that queue.
func kueueLabels() object { return object{"kueue.x-k8s.io/queue-name": "all"} }
