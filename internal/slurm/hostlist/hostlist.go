// Package hostlist reads and writes Slurm's host lists, such as node[01-03,7],gpu1. A list expands to
// at most 65,536 names.
package hostlist

import (
	"fmt"
	"net/netip"
	"slices"
	"strconv"
	"strings"
)

// maxHosts bounds the expansion of a host list.
const maxHosts = 1 << 16

// Expand expands a list such as "a[01-03,7],b". An entry may have several brackets: r[1-2]n[1-2] has four names.
func Expand(list string) ([]string, error) {
	var hosts []string
	names := []string{""} // the expansions of the current entry so far
	// Each iteration reads one piece, which is literal text and any bracket after it, and appends each expansion of the
	// piece to each of names. A separator ends the entry, and the added comma ends the last one.
	for rest := list + ","; rest != ""; {
		i := strings.IndexAny(rest, "[, \n")
		suffixes := []string{rest[:i]}
		delimiter := rest[i]
		rest = rest[i+1:]
		if delimiter == '[' {
			ranges, after, closed := strings.Cut(rest, "]")
			numbers, ok := expandRanges(ranges, suffixes[0])
			if !closed || !ok || len(hosts)+len(names)*len(numbers) > maxHosts {
				return nil, fmt.Errorf("invalid host list %q: expected a form such as node[01-03,7],gpu1", list)
			}
			suffixes, rest = numbers, after
		}
		var longer []string
		for _, name := range names {
			for _, suffix := range suffixes {
				longer = append(longer, name+suffix)
			}
		}
		names = longer
		if delimiter != '[' {
			if names[0] != "" {
				hosts = append(hosts, names...)
			}
			names = []string{""}
		}
	}
	return hosts, nil
}

// expandRanges expands "01-03,7" with a prefix before each number, keeping leading zeros.
func expandRanges(ranges, prefix string) ([]string, bool) {
	var out []string
	for part := range strings.SplitSeq(ranges, ",") {
		from, to, isRange := strings.Cut(part, "-")
		if !isRange {
			to = from
		}
		first, err1 := strconv.ParseUint(from, 10, 31)
		last, err2 := strconv.ParseUint(to, 10, 31)
		if err1 != nil || err2 != nil || last < first || len(out)+int(last-first) >= maxHosts {
			return nil, false
		}
		for n := first; n <= last; n++ {
			out = append(out, fmt.Sprintf("%s%0*d", prefix, len(from), n))
		}
	}
	return out, true
}

// Compress is the inverse of Expand. It keeps the order and any repetitions.
func Compress(hosts []string) string {
	prefixOf := func(host string) string { return strings.TrimRight(host, "0123456789") }
	numbered := func(host string) bool { return host != prefixOf(host) && len(host)-len(prefixOf(host)) < 10 }
	var entries []string
	for len(hosts) > 0 {
		// The first n hosts differ only in their numbers, and become one entry.
		prefix, n := prefixOf(hosts[0]), 1
		for n < len(hosts) && numbered(hosts[0]) && numbered(hosts[n]) && prefixOf(hosts[n]) == prefix {
			n++
		}
		entry := hosts[0]
		if n > 1 {
			numbers := make([]string, n)
			for i := range numbers {
				numbers[i] = hosts[i][len(prefix):]
			}
			entry = prefix + "[" + CompressRanges(numbers) + "]"
		}
		entries = append(entries, entry)
		hosts = hosts[n:]
	}
	return strings.Join(entries, ",")
}

// CompressRanges joins decimal numbers, with consecutive ones as FIRST-LAST.
func CompressRanges(numbers []string) string {
	var ranges []string
	for len(numbers) > 0 {
		first, _ := strconv.Atoi(numbers[0])
		n := 1
		for n < len(numbers) && numbers[n] == fmt.Sprintf("%0*d", len(numbers[0]), first+n) {
			n++
		}
		text := numbers[0]
		if n > 1 {
			text += "-" + numbers[n-1]
		}
		ranges = append(ranges, text)
		numbers = numbers[n:]
	}
	return strings.Join(ranges, ",")
}

// DistinctNames gives each node of a job a unique name that resolves to its host. Several nodes (gang members) may
// share a host, and scripts both select nodes by name and connect to them. The first node on a host keeps the host's
// name. The others get alternative spellings of its IP address, which getaddrinfo resolves without any configuration.
//
// For example, four nodes on host gpu1 at 10.0.0.9 are named gpu1, 10.0.0.9, 10.0.0.0011 and 10.0.0.00011. The last
// two spell 9 in octal, with different numbers of leading zeros.
func DistinctNames(hosts, addresses []string) []string {
	names := slices.Clone(hosts)
	nodesOnHost := map[string]int{}
	for node, host := range hosts {
		n := nodesOnHost[host] // the number of earlier nodes on this host
		nodesOnHost[host]++
		address, err := netip.ParseAddr(addresses[node])
		switch b := address.AsSlice(); {
		case n == 0 || err != nil: // Keep the host's name.
		case address.IsLoopback(): // Use 127.0.0.2, 127.0.0.3 and so on.
			names[node] = fmt.Sprintf("127.0.%d.%d", (n+1)>>8, (n+1)&0xff)
		case n == 1 && host != addresses[node]:
			names[node] = addresses[node]
		case address.Is4():
			names[node] = fmt.Sprintf("%d.%d.%d.%s%o", b[0], b[1], b[2], strings.Repeat("0", n), b[3]) // octal, see inet_aton(3)
		default:
			names[node] = fmt.Sprintf("%s%%%d", address, n) // IPv6: add the zone %n, which a global address ignores.
		}
	}
	return names
}
