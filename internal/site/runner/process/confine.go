package process

import (
	"cmp"
	"fmt"
	"hash/crc32"
	"os"
	"path/filepath"
	"slices"
	"strconv"
	"strings"

	"github.com/gpupool/gpupool/internal/site/proc"
	"github.com/gpupool/gpupool/internal/site/runner"
	"github.com/gpupool/gpupool/internal/site/shim/protocol"
)

// readCores reads a list such as "0-3,8" from sysfs. A missing file is the empty set.
func readCores(path string) (cores protocol.Cores) {
	b, _ := os.ReadFile(path)
	for span := range strings.SplitSeq(strings.TrimSpace(string(b)), ",") {
		from, to, _ := strings.Cut(span, "-")
		first, err1 := strconv.Atoi(from)
		last, err2 := strconv.Atoi(cmp.Or(to, from))
		for core := first; err1 == nil && err2 == nil && core <= last; core++ {
			cores = append(cores, core)
		}
	}
	return cores
}

// orderCores puts the hardware threads of one physical core next to each other, so that they go to the
// same task.
func orderCores(sysfs string, cores protocol.Cores) protocol.Cores {
	physical := map[int]int{} // for each thread, the lowest-numbered thread of its physical core
	for _, core := range cores {
		siblings := readCores(fmt.Sprintf("%s/devices/system/cpu/cpu%d/topology/thread_siblings_list", sysfs, core))
		physical[core] = slices.Min(append(siblings, core))
	}
	slices.SortStableFunc(cores, func(a, b int) int { return cmp.Compare(physical[a], physical[b]) })
	return cores
}

// nearCores returns the cores on the NUMA nodes of a member's GPUs. A member is one rank of a task.
func nearCores(sysfs string, s runner.Spec) (near protocol.Cores) {
	for _, g := range s.GPUs {
		// NVML pads the PCI domain to eight digits, and sysfs to four.
		if address := strings.ToLower(g.PCI); address != "" {
			if len(address) == len("00000000:00:00.0") {
				address = strings.TrimPrefix(address, "0000")
			}
			near = append(near, readCores(filepath.Join(sysfs, "bus", "pci", "devices", address, "local_cpulist"))...)
		}
	}
	return near
}

// pickCores chooses the cores for a CPU request in millicores, or returns nil (no pinning) if the request needs all
// cores. The request is spread evenly: 1500m takes 750m on each of two cores. load has the millicores that are already
// claimed on each core.
func pickCores(all, near protocol.Cores, load map[int]int64, milli int64) protocol.Cores {
	n := (milli + 999) / 1000
	if n == 0 || n >= int64(len(all)) {
		return nil
	}
	rank := func(core int) []int64 {
		far := int64(1)
		if slices.Contains(near, core) {
			far = 0
		}
		// Lower ranks are better, and earlier elements take precedence.
		return []int64{
			max(0, load[core]+milli/n-1000), // Oversubscribe the core as little as possible.
			far,                             // Prefer the NUMA nodes of the GPUs.
			-load[core],                     // Pack fractions onto busy cores, to keep whole cores free.
		}
	}
	best := slices.Clone(all)
	slices.SortStableFunc(best, func(a, b int) int { return slices.Compare(rank(a), rank(b)) })
	return slices.Sorted(slices.Values(best[:n]))
}

// dirCores is the directory that holds a coreClaim for each task member that is pinned to CPU cores. Claims are on disk
// because servers restart and fail over while members run.
const dirCores = "cores"

type coreClaim struct {
	Cores protocol.Cores `json:"cores"`
	Milli int64          `json:"milli"` // millicores claimed on each of the cores
}

// claimCores returns the cores of a member, choosing them at the first call. nil means that it is not pinned. While it
// adds up the claims of other members, it deletes the stale ones.
func (r *Runner) claimCores(s runner.Spec) (protocol.Cores, error) {
	if s.CPUMilli == 0 {
		return nil, nil
	}
	r.coresMu.Lock()
	defer r.coresMu.Unlock()

	claims := protocol.Dir(filepath.Join(r.root, dirCores))
	load := map[int]int64{}
	entries, _ := os.ReadDir(string(claims)) // It is missing until the first claim.
	for _, e := range entries {
		var claim coreClaim
		id, _ := runner.ParseID(e.Name())
		stateDir := r.dir(id)
		err := claims.Read(e.Name(), &claim)
		switch {
		case err != nil, // The claim is unreadable.
			!stateDir.Has("."),              // The member's state directory is gone.
			stateDir.Has(protocol.FileExit), // The member has exited.
			stateDir.Has(protocol.FileStarted) && !stateDir.Has(protocol.FileSpec): // It was forgotten, or failed to start.
			_ = os.Remove(claims.Path(e.Name()))
			continue
		case id == s.ID:
			return claim.Cores, nil
		}
		for _, core := range claim.Cores {
			load[core] += claim.Milli
		}
	}

	all := orderCores("/sys", allowedCores())
	if len(all) > 0 { // Two servers on one machine should not both start at the first core.
		start := int(crc32.ChecksumIEEE([]byte(r.root))>>1) % len(all) // The shift keeps a 32-bit int from going negative.
		if len(all) > 2 {
			start -= start % 2 // Keep pairs of hardware threads together.
		}
		all = slices.Concat(all[start:], all[:start])
	}
	cores := pickCores(all, nearCores("/sys", s), load, s.CPUMilli)
	if cores == nil {
		return nil, nil
	}
	if err := os.MkdirAll(string(claims), 0o700); err != nil {
		return nil, err
	}
	return cores, claims.WriteVolatile(s.ID.String(), coreClaim{cores, s.CPUMilli / int64(len(cores))})
}

// Confine returns a member's cgroup, CPU cores and OOM score adjustment. The result is the same at every call until the
// member has ended.
func (r *Runner) Confine(s runner.Spec) (c protocol.Confinement, err error) {
	if err := os.MkdirAll(string(r.dir(s.ID)), 0o700); err != nil {
		return c, fmt.Errorf("cannot create the state directory of member %s: %w", s.ID, err)
	}
	if r.opts.Cgroup != "" {
		c.Cgroup = filepath.Join(r.opts.Cgroup, r.groupName(s.ID))
	}
	c.OOMScoreAdj = oomScoreAdj(s, proc.HostMemoryMiB())
	c.Cores, err = r.claimCores(s)
	return c, err
}

// groupName is the name of a member's cgroup, which no other server on the machine uses.
func (r *Runner) groupName(id runner.ID) string {
	return "gpupool-" + Instance(r.root) + "-" + id.String()
}

// oomScoreAdj returns the oom_score_adj that a member starts with, or 0 to leave it as inherited. As for Kubernetes'
// Burstable pods, it falls with the member's share of host memory: a member that is entitled to a quarter gets 750.
func oomScoreAdj(s runner.Spec, hostMiB int64) int {
	entitledMiB := protocol.EntitledMiB(s, hostMiB)
	if hostMiB <= 0 {
		return 0
	}
	return int(max(1, protocol.MaxOOMScoreAdj-entitledMiB*protocol.MaxOOMScoreAdj/hostMiB))
}
