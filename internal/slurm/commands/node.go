package commands

import (
	"cmp"
	"context"
	"fmt"
	"math"
	"slices"
	"strings"
	"time"

	"github.com/gpupool/gpupool/client"
	"github.com/gpupool/gpupool/client/apitype"
	"github.com/gpupool/gpupool/internal/core/work"
	"github.com/gpupool/gpupool/internal/slurm/gputype"
)

// node is a host in Slurm's terms, as one partition sees it.
type node struct {
	apitype.Host
	partition          string // its pool, or one that selects some of the pool's kinds of GPU
	isOfKind           bool   // the latter, so only those GPUs count
	inDefault          bool   // the partition is the default
	maxRun, defaultRun string // the partition's time limits for the caller, or ""
	gpus               []apitype.GPU
	bookings           []apitype.Booking // of its pool, that have begun
	features           []string

	partitions []string // all that have the host; only if isOfKind is false
}

// listNodes returns the hosts once for each partition that has them. The pools come first, as the server orders them.
// An alias of a partition is listed only if it is among asked.
func listNodes(ctx context.Context, api *client.Client, asked ...string) ([]node, error) {
	pools, err := api.Pools(ctx)
	if err != nil {
		return nil, err
	}
	hosts, err := client.All(api.Hosts(ctx))
	if err != nil {
		return nil, err
	}
	gpus := map[string][]apitype.GPU{}
	for gpu, err := range api.GPUs(ctx, client.GPUQuery{}) {
		if err != nil {
			return nil, err
		}
		gpus[gpu.Host] = append(gpus[gpu.Host], gpu)
	}
	bookings, err1 := api.Bookings(ctx)
	site, err2 := api.SlurmSite(ctx)
	if err := cmp.Or(err1, err2); err != nil {
		return nil, err
	}
	var nodes []node
	for i, pool := range pools {
		begun := slices.DeleteFunc(slices.Clone(bookings), func(b apitype.Booking) bool { return b.Pool != pool.Name || !isActive(b) })
		for _, host := range hosts {
			if host.Pool == pool.Name {
				// The first pool is the default, also if it has a default kind: a job that names it is like one that names none.
				nodes = append(nodes, node{Host: host, partition: pool.Name, inDefault: i == 0, maxRun: pool.MaxRun, defaultRun: pool.DefaultRun,
					gpus: gpus[host.Name], bookings: begun, partitions: []string{pool.Name}})
			}
		}
	}
	nodes = withOtherPartitions(nodes, pools, site, asked)
	for i, n := range nodes {
		nodes[i].features = featuresOf(n, site)
	}
	return nodes, nil
}

// withOtherPartitions adds the nodes of the partitions that select kinds of GPU, and of the aliases among asked.
func withOtherPartitions(nodes []node, pools []apitype.Pool, site apitype.SlurmSite, asked []string) []node {
	partitions := gputype.PartitionsOf(site)
	listed := len(partitions)
	for _, name := range asked {
		isListed := slices.ContainsFunc(partitions, func(p gputype.Partition) bool { return p.Name == name })
		if c, known := gputype.Resolve(site, name); known && !isListed && name != c.Pool && c.Check() == nil {
			partitions = append(partitions, gputype.Partition{Name: name, Pool: c.Pool, Models: c.Models})
		}
	}
	var added []node
	for _, pool := range pools {
		for k, p := range partitions {
			for i, n := range nodes {
				if n = n.within(p, pool); p.Pool != pool.Name || n.Pool != pool.Name || len(n.gpus) == 0 && p.Models != nil {
					continue
				}
				if added = append(added, n); k < listed {
					nodes[i].partitions = append(nodes[i].partitions, p.Name)
				}
			}
		}
	}
	return append(nodes, added...)
}

// within returns a node with only the GPUs of a partition, and the shortest limits of their kinds.
func (n node) within(p gputype.Partition, pool apitype.Pool) node {
	if p.Models == nil { // It is another name for the pool.
		n.partition, n.isOfKind, n.inDefault = p.Name, true, false
		return n
	}
	out := node{Host: n.Host, partition: p.Name, isOfKind: true, bookings: n.bookings}
	out.GPUs, out.FreeGPUs = nil, 0
	for _, g := range n.gpus {
		if slices.Contains(p.Models, g.Model) {
			out.gpus, out.GPUs = append(out.gpus, g), append(out.GPUs, g.GPU)
			if g.State == "free" {
				out.FreeGPUs++
			}
		}
	}
	if len(pool.Kinds) == 0 {
		out.maxRun, out.defaultRun = n.maxRun, n.defaultRun
	}
	for _, kind := range pool.Kinds {
		if slices.Contains(p.Models, kind.Kind) {
			out.maxRun, out.defaultRun = shorterLimit(out.maxRun, kind.MaxRun), shorterLimit(out.defaultRun, kind.DefaultRun)
		}
	}
	return out
}

// featuresOf lists names by which --constraint selects a node's GPUs: their types, their architectures and the admin's own.
func featuresOf(n node, site apitype.SlurmSite) (features []string) {
	own := slices.DeleteFunc(gputype.InPool(site, n.Pool), func(t apitype.NodeType) bool {
		return !slices.ContainsFunc(n.gpus, func(g apitype.GPU) bool { return g.Model == t.Model })
	})
	for _, t := range own {
		features = append(features, gputype.Of(t.Model), strings.ToLower(t.Architecture))
	}
	for _, alias := range site.Constraints {
		if cmp.Or(alias.Pool, n.Pool) == n.Pool && (alias.Model == "" || len(gputype.Select(own, alias.Model)) > 0) {
			features = append(features, alias.Names...)
		}
	}
	features = slices.DeleteFunc(features, func(name string) bool { return name == "" || strings.ContainsAny(name, `*?[\ `) })
	slices.Sort(features)
	return slices.Compact(features)
}

// shorterLimit compares two durations of the API, where "" is no limit.
func shorterLimit(a, b string) string {
	x, _ := work.ParseTimeLimit(a)
	if y, _ := work.ParseTimeLimit(b); x == 0 || y != 0 && y < x {
		return b
	}
	return a
}

// formatTime formats a partition's limit, or returns none if it has none.
func formatTime(limit string, format func(time.Duration) string, none string) string {
	d, err := work.ParseDuration(limit)
	if err != nil || d == 0 {
		return none
	}
	return format(d)
}

func (n node) totalCPUs() int { return int(n.CPUs) }

func (n node) usedCPUs() int { return min(int(math.Ceil(n.CPUs-n.FreeCPUs)), n.totalCPUs()) }

// isUsed counts a kept GPU as used, since a job cannot have it. As in Slurm, that does not hold before a booking, or for one
// that the node's state shows. Slurm has no state for a node of which only some GPUs are reserved.
func (n node) isUsed(g apitype.GPU) bool {
	if isBooked(g) {
		return n.isReserved(g) && !n.isWhollyReserved()
	}
	return len(g.Holders) > 0 || g.State == "kept"
}

func isBooked(g apitype.GPU) bool {
	return g.State == "kept" && g.Kept != nil && g.Kept.For == "booking"
}

// isReserved reports whether a GPU is in a booking that has begun.
func (n node) isReserved(g apitype.GPU) bool {
	return slices.ContainsFunc(n.bookings, func(b apitype.Booking) bool { return slices.Contains(b.GPUs, g.GPU) })
}

func (n node) inMaintenance() bool {
	return len(n.gpus) > 0 && slices.ContainsFunc(n.bookings, func(b apitype.Booking) bool { return b.All })
}

func (n node) isWhollyReserved() bool {
	return len(n.gpus) > 0 && !slices.ContainsFunc(n.gpus, func(g apitype.GPU) bool { return !n.isReserved(g) })
}

// hasOpenGPU reports whether a job could start on one of the node's GPUs, at least if it is short.
func (n node) hasOpenGPU() bool {
	return n.FreeGPUs > 0 || slices.ContainsFunc(n.gpus, func(g apitype.GPU) bool { return isBooked(g) && !n.isReserved(g) })
}

func (n node) usedGPUs() (used int) {
	for _, g := range n.gpus {
		if n.isUsed(g) {
			used++
		}
	}
	return used
}

// isDrained reports whether the node has GPUs, but none that is schedulable.
func (n node) isDrained() bool {
	return len(n.gpus) > 0 && !slices.ContainsFunc(n.gpus, func(g apitype.GPU) bool { return g.Health == "ok" })
}

// state returns the node's state and its abbreviation. Slurm marks a busy node in maintenance with $.
func (n node) state() (long, short string) {
	switch long, short = n.baseState(); {
	case long == "idle" && n.inMaintenance():
		return "maint", "maint"
	case n.inMaintenance():
		return long + "$", short + "$"
	case long == "idle" && n.isWhollyReserved():
		return "reserved", "resv"
	}
	return long, short
}

// fullState is the base state with its flags, such as idle+maintenance+reserved.
func (n node) fullState() string {
	state, _ := n.baseState()
	if n.inMaintenance() {
		state += "+maintenance"
	}
	if n.inMaintenance() || n.isWhollyReserved() {
		state += "+reserved"
	}
	return state
}

// hasState reports whether a name in --states selects the node.
func (n node) hasState(name string) bool {
	long, short := n.baseState()
	flags := map[string]bool{"all": true, "drain": n.Up && n.isDrained(), "maint": n.inMaintenance(), "no_respond": !n.Up,
		"resv": n.isWhollyReserved(), "reserved": n.isWhollyReserved()}
	name = strings.ToLower(name)
	return name == long || name == short || flags[name]
}

// baseState is state without the effect of bookings.
func (n node) baseState() (long, short string) {
	switch busy := n.usedGPUs() > 0 || n.usedCPUs() > 0; {
	case !n.Up:
		return "down", "down"
	case n.isDrained() && busy:
		return "draining", "drng"
	case n.isDrained():
		return "drained", "drain"
	case !busy:
		return "idle", "idle"
	case n.usedGPUs() > 0 && !n.hasOpenGPU(), // All its GPUs are in use.
		n.usedCPUs() > 0 && n.usedCPUs() == n.totalCPUs(): // All its CPUs are in use.
		return "allocated", "alloc"
	}
	return "mixed", "mix"
}

func (n node) reason() string {
	switch {
	case !n.Up:
		return "Not responding"
	case n.isDrained():
		return cmp.Or(n.gpus[0].Why, n.gpus[0].Health)
	}
	if i := slices.IndexFunc(n.gpus, func(g apitype.GPU) bool { return g.State == "kept" && g.Kept != nil }); i >= 0 {
		return "GPUs kept for " + n.gpus[i].Kept.Text
	}
	return "none"
}

// reasonBy is who took the node out of service.
func (n node) reasonBy() string {
	if !n.isDrained() {
		return "Unknown"
	}
	return cmp.Or(strings.ReplaceAll(strings.TrimPrefix(n.gpus[0].HealthBy, "user "), " ", "_"), "Unknown")
}

// reasonTime is when that was.
func (n node) reasonTime() string {
	if !n.isDrained() {
		return "Unknown"
	}
	return timestamp(n.gpus[0].HealthSince, "Unknown")
}

func (n node) featureList() string { return cmp.Or(strings.Join(n.features, ","), null) }

// gres lists the node's GPUs, or only those in use, by model.
func (n node) gres(onlyUsed bool) string {
	var models []string
	count := map[string]int{}
	for _, gpu := range n.gpus {
		if !slices.Contains(models, gpu.Model) {
			models = append(models, gpu.Model)
		}
		if !onlyUsed || n.isUsed(gpu) {
			count[gpu.Model]++
		}
	}
	for i, model := range models {
		models[i] = fmt.Sprintf("gpu:%s:%d", gputype.Of(model), count[model])
	}
	return cmp.Or(strings.Join(models, ","), null)
}
