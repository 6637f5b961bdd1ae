package kubernetes

import (
	"context"

	"github.com/gpupool/gpupool/internal/core/work"
	"github.com/gpupool/gpupool/internal/site/driver"
)

// Observe implements driver.Driver.
func (c *Cluster) Observe(context.Context) (driver.Inventory, error) { return c.nodes.Observe(), nil }

// CreateSlices implements driver.Driver. On Kubernetes the cluster partitions the GPUs, so this only records which
// devices are assigned to a task's member.
func (c *Cluster) CreateSlices(_ context.Context, p driver.Part) ([]string, error) {
	return c.nodes.AssignDevices(p)
}

// Free implements driver.Driver.
func (c *Cluster) Free(_ context.Context, _ string, o work.Owner) error { return c.pods.Free(o) }

// Access implements driver.Driver. The device plugin gives a pod access to its GPUs.
func (c *Cluster) Access(context.Context, string, work.Owner) (driver.Access, error) {
	return driver.Access{}, nil
}

// Usage implements driver.Driver.
func (c *Cluster) Usage(context.Context) ([]driver.Sample, error) { return c.exporters.Usage(), nil }
