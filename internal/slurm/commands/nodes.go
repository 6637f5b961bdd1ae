package commands

import (
	"context"
	"fmt"
	"net"
	"net/netip"
	"os"
	"slices"
	"strings"
	"time"
)

// currentNodeNames names the nodes of the job that this process belongs to.
func currentNodeNames(count int) []string {
	// The first node has chosen them for all, so that a change in the DNS cannot split the job.
	if names, _ := Expand(os.Getenv(NodesVariable)); len(names) == count {
		return names
	}
	here, _ := os.Hostname()
	hosts, peers := strings.Split(os.Getenv("GPUPOOL_HOSTS"), ","), strings.Split(os.Getenv("GPUPOOL_PEERS"), ",")
	if count == 1 {
		return []string{here}
	}
	if len(hosts) != count || len(peers) != count || peers[0] == "127.0.0.1" {
		hosts, peers = slices.Repeat([]string{here}, count), slices.Repeat([]string{"127.0.0.1"}, count)
	}
	ctx, cancel := context.WithTimeout(context.Background(), 5*time.Second)
	defer cancel()
	resolve := !slices.ContainsFunc(slices.Compact(slices.Clone(hosts)), func(host string) bool {
		_, err := net.DefaultResolver.LookupHost(ctx, host)
		return err != nil
	})
	if !resolve {
		hosts = peers
	}
	return DistinctNames(hosts, peers)
}

// DistinctNames gives each node a name of its own that leads to its host, because scripts select nodes
// by name and also connect to them. The first node on a host keeps the host's name. The others get
// spellings of its address, which getaddrinfo takes without any configuration.
func DistinctNames(hosts, addresses []string) []string {
	names, earlier := slices.Clone(hosts), map[string]int{}
	for node, host := range hosts {
		n := earlier[host]
		earlier[host]++
		address, err := netip.ParseAddr(addresses[node])
		switch b := address.AsSlice(); {
		case n == 0 || err != nil:
		case address.IsLoopback():
			names[node] = fmt.Sprintf("127.0.%d.%d", (n+1)>>8, (n+1)&0xff)
		case n == 1 && host != addresses[node]:
			names[node] = addresses[node]
		case address.Is4():
			names[node] = fmt.Sprintf("%d.%d.%d.%s%o", b[0], b[1], b[2], strings.Repeat("0", n), b[3]) // octal, see inet_aton(3)
		default:
			names[node] = fmt.Sprintf("%s%%%d", address, n) // The zone of a global address is ignored.
		}
	}
	return names
}

// shortName is a node's name without its domain.
func shortName(node string) string {
	if strings.Trim(node, "0123456789.") == "" {
		return node
	}
	short, _, _ := strings.Cut(node, ".")
	return short
}
