package placement

import (
	"slices"

	"github.com/gpupool/gpupool/internal/core/work"
)

// namesHosts reports whether a request names the hosts that it may use.
func namesHosts(r *work.Request) bool { return len(r.Hosts) > 0 || r.NodeSet != "" }

// namedHosts lists the hosts that a request names. An unknown node set is empty.
func (c *Cluster) namedHosts(r *work.Request) []string {
	if r.NodeSet != "" {
		return c.NodeSets[r.NodeSet]
	}
	return r.Hosts
}

// AllowsHost reports whether a request's host list or node set admits a host.
func (c *Cluster) AllowsHost(r *work.Request, h *Host) bool {
	if r.NodeSet != "" {
		_, found := slices.BinarySearch(c.NodeSets[r.NodeSet], h.Info.Name)
		return found
	}
	return len(r.Hosts) == 0 || slices.Contains(r.Hosts, h.Info.Name)
}
