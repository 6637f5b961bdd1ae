package kubernetes

import (
	"context"
	"fmt"
	"net"
	"strconv"

	"github.com/gpupool/gpupool/internal/site/kubernetes/relay"
	"github.com/gpupool/gpupool/internal/site/runner"
)

// IsUnreachable reports whether a node was deleted, or its kubelet has stopped reporting. Its pods may still run.
func (c *Cluster) IsUnreachable(host string) bool { return c.nodes.IsUnreachable(host) }

// Pinger returns a check that a model worker answers. The check needs no API server, and remembers the address of a
// pod that has been deleted, since requests may still be open there. Its calls must not overlap.
func (c *Cluster) Pinger(id runner.ID) func(context.Context) error {
	var address, node string
	return func(ctx context.Context) error {
		if pod, err := c.pods.Running(id); err == nil {
			node = pod.Spec.NodeName
			if hostRelay, known := c.hostRelays.Load(id); known {
				address = fmt.Sprint(hostRelay)
			} else if hasRelay(pod) && pod.Status.PodIP != "" {
				address = net.JoinHostPort(pod.Status.PodIP, strconv.Itoa(relay.Port))
			}
		}
		switch {
		case address != "":
			return relay.Ping(ctx, address)
		case node != "" && c.IsUnreachable(node): // Without a relay, the worker is reached through its kubelet.
			return fmt.Errorf("the kubelet of %s has stopped reporting", node)
		}
		return nil
	}
}
