package podman

import (
	"context"
	"errors"
	"fmt"
	"os/exec"
	"slices"
	"strings"
	"time"
)

// isolatedNetwork is the network in which a container can connect out, but nothing can connect in.
const isolatedNetwork = "bridge"

// podmanNetwork returns podman's name for one of work.Networks.
func podmanNetwork(network string) string {
	switch network {
	case isolatedNetwork:
		// slirp4netns translates the container's packets into sockets of the host, so the host has no route to it. A
		// Linux bridge for each tenant would still admit the host's processes. The addresses are those of podman's
		// own bridge, because slirp4netns's 10.0.2.0/24 would hide a common subnet. That bridge has no IPv6 either.
		return "slirp4netns:allow_host_loopback=false,enable_ipv6=false,cidr=10.88.0.0/24"
	case "shared":
		return "bridge"
	}
	return network
}

// firstWithoutSlirp is the major version of podman that dropped slirp4netns. Its successor, pasta, is refused for root.
const firstWithoutSlirp = 6

// checkNetworkInstalled returns an error if this machine lacks the programs that a network needs.
func (r *Runner) checkNetworkInstalled(network string) error {
	if network != isolatedNetwork {
		return nil
	}
	if major := r.majorVersion(); major >= firstWithoutSlirp {
		return fmt.Errorf("network bridge needs a podman before %d, and the server has podman %d: give --network none, "+
			"or ask an admin to install podman 5, or to allow the network shared in podman.networks", firstWithoutSlirp, major)
	}
	if _, err := exec.LookPath("slirp4netns"); err != nil {
		return errors.New("network bridge needs slirp4netns, which is not installed on the server: " +
			"ask an admin to run apt-get install slirp4netns, or dnf install slirp4netns")
	}
	return nil
}

// majorVersion returns podman's major version, or 0 if it does not say. It asks each time, since a package can be upgraded
// while the server runs. The flag reads no storage, and takes no lock.
func (r *Runner) majorVersion() (major int) {
	ctx, cancel := context.WithTimeout(context.Background(), 10*time.Second)
	defer cancel()
	args := append(slices.Clip(r.opts.Command[1:]), "--version")
	out, _ := exec.CommandContext(ctx, r.opts.Command[0], args...).Output()
	_, version, _ := strings.Cut(string(out), " version ") // as in "podman version 6.0.1"
	_, _ = fmt.Sscanf(version, "%d", &major)
	return major
}
