package inventory

import (
	"cmp"
	"fmt"
	"maps"
	"math"
	"slices"
	"strings"

	corev1 "k8s.io/api/core/v1"

	"github.com/gpupool/gpupool/internal/core/gpu"
	"github.com/gpupool/gpupool/internal/site/driver/nvidia"
	"github.com/gpupool/gpupool/internal/site/kubernetes/podinfo"
)

// A node's GPUs are read from NVIDIA's GPU feature discovery (GFD) and DRA driver. gpupool's built-in table of GPU
// models only adds the valid placements of MIG instances. A board (physical GPU) that is not in the table gets a
// generic MIG geometry.

// GFD labels each resource with its name and a suffix (internal/lm/resource.go of NVIDIA/k8s-device-plugin).
const (
	labelMemory = "nvidia.com/gpu.memory"
	labelCount  = "nvidia.com/gpu.count" // the node's physical GPUs, whole or partitioned
)

// gfdLabels holds GFD's labels for one resource of a node.
type gfdLabels struct {
	board    string
	profile  string // "" for a whole GPU
	memMiB   int64  // of the GPU or the instance; 0 if it is not known
	replicas int    // replicas per device, with time-slicing or MPS
	mps      bool   // the replicas are MPS clients, each limited to its share of the memory
}

func gfdLabelsOf(n *corev1.Node, r corev1.ResourceName) gfdLabels {
	label := func(suffix string) string { return n.Labels[string(r)+"."+suffix] }
	product, shared := strings.CutSuffix(label("product"), "-SHARED")
	labels := gfdLabels{
		memMiB:   max(podinfo.ParseCount(label("memory")), 0),
		replicas: int(podinfo.ParseCount(label("replicas"))),
		mps:      label("sharing-strategy") == "mps",
	}
	labels.board, labels.profile, _ = strings.Cut(product, productMIG)
	if labels.profile != "" {
		labels.profile = podinfo.ProfileOf(podinfo.ResourceMIG + corev1.ResourceName(labels.profile))
	}
	if shared {
		labels.replicas = max(labels.replicas, 2)
	}
	if labels.mps && labels.replicas > 1 {
		// The plugin divides the memory equally (its cmd/mps-control-daemon/mps/daemon.go).
		labels.memMiB /= int64(labels.replicas)
	}
	return labels
}

// withGPULabelsOf returns a node with those GPU labels of its earlier state that it has lost. GFD can remove them for a
// minute when it restarts (NVIDIA/k8s-device-plugin#796), and the GPUs are still the same.
func withGPULabelsOf(earlier, n *corev1.Node) *corev1.Node {
	if earlier == nil || earlier.UID != n.UID {
		return n
	}
	product, was := n.Labels[podinfo.LabelProduct], earlier.Labels[podinfo.LabelProduct]
	hasOwnLabels := product != "" && (n.Labels[labelMemory] != "" || product != was)
	isRepartitioned := strings.Contains(was, productMIG) && !maps.Equal(podinfo.GPUsIn(earlier.Status.Capacity), podinfo.GPUsIn(n.Status.Capacity))
	if hasOwnLabels || was == "" || isRepartitioned {
		return n
	}
	described := *n
	described.Labels = map[string]string{}
	for key, value := range earlier.Labels { // map order is irrelevant: the result is a map
		if strings.HasPrefix(key, "nvidia.com/") && !strings.HasPrefix(key, "nvidia.com/gpu.deploy.") { // The latter are an admin's.
			described.Labels[key] = value
		}
	}
	maps.Copy(described.Labels, n.Labels)
	return &described
}

// gpusIn returns the models of a node's whole and MIG-partitioned GPUs. Nodes report only instance counts, so the
// layouts are inferred. Each replica counts as a separate GPU or instance.
//
// For example, a node with gpu.count=8, 6 nvidia.com/gpu and 14 nvidia.com/mig-1g.10gb has 6 whole GPUs. The other 2
// are partitioned, and are assumed to have 7 instances each.
func gpusIn(n *corev1.Node) (whole, mig []gpu.Model) {
	gpuLabels := gfdLabelsOf(n, podinfo.ResourceGPU)
	advertised := max(podinfo.Amount(n.Status.Capacity, podinfo.ResourceGPU), podinfo.Amount(n.Status.Allocatable, podinfo.ResourceGPU))
	if gpuLabels.profile != "" { // the device plugin's MIG strategy "single"
		board := withProfiles(boardOfInstance(gpuLabels.board, gpuLabels.profile), map[string]int64{gpuLabels.profile: gpuLabels.memMiB})
		return nil, inferLayouts(board, map[string]int{gpuLabels.profile: advertised}, 0, gpuLabels.replicas > 1)
	}

	// Otherwise nvidia.com/gpu stands for whole GPUs, and each MIG profile is a resource of its own.
	wholeModel := nvidia.ModelNamed(gpuLabels.board, podinfo.ParseCount(n.Labels[labelMemory]))
	memory := map[string]int64{}                              // MiB per instance, by MIG profile
	instances := map[string]int{}                             // the number of exclusive instances, by profile
	replicated := map[string]int{}                            // the number of replicas of shared instances, by profile
	for r, count := range podinfo.GPUsIn(n.Status.Capacity) { // map order is irrelevant: the iterations are independent
		profile := podinfo.ProfileOf(r)
		if profile == "" || strings.HasSuffix(string(r), ".shared") { // Pods that request a .shared resource are admitted by quota alone.
			continue
		}
		migLabels := gfdLabelsOf(n, r)
		memory[profile] = migLabels.memMiB
		if migLabels.replicas > 1 {
			replicated[profile] = count
		} else {
			instances[profile] = count
		}
	}

	if len(memory) > 0 {
		board := withProfiles(wholeModel, memory)
		// The physical GPUs that are not offered whole are the partitioned ones.
		boards := int(podinfo.ParseCount(n.Labels[labelCount])) - advertised/max(gpuLabels.replicas, 1)
		mig = append(
			inferLayouts(board, instances, min(boards, maxBoards), false /* replicated */),
			inferLayouts(board, replicated, 0, true /* replicated */)...,
		)
	}

	// An MPS replica gets a model of its own, because it has only a share of the GPU's memory.
	if gpuLabels.mps && gpuLabels.replicas > 1 {
		wholeModel = gpu.Model{
			Key:       fmt.Sprintf("%s-MPS-%d", wholeModel.Key, gpuLabels.replicas),
			Arch:      wholeModel.Arch,
			MemoryMiB: gpuLabels.memMiB,
		}
	}
	return slices.Repeat([]gpu.Model{wholeModel}, advertised), mig
}

// maxBoards caps an implausible nvidia.com/gpu.count label.
const maxBoards = 64

// inferLayouts distributes MIG instances, counted by profile, over approximately the given number of boards.
// boards is 0 if that number is unknown.
func inferLayouts(board gpu.Model, instances map[string]int, boards int, replicated bool) []gpu.Model {
	layouts, _ := board.StaticLayouts(instances, boards) // An unknown profile yields no boards.
	for i := range layouts {
		layouts[i].TimeSlicedReplica = replicated
		if replicated {
			layouts[i].Key += "-SHARED"
		}
	}
	return layouts
}

// boardOfInstance infers a GPU's model from a MIG profile, for nodes that do not advertise the whole GPU's memory.
func boardOfInstance(product, profile string) gpu.Model {
	if m, known := nvidia.ModelWithProfile(product, profile); known {
		return m
	}
	return nvidia.ModelNamed(product, 0)
}

// withProfiles gives a board the MIG profiles that a node has, with their memory in MiB, or 0 where that is not known.
func withProfiles(m gpu.Model, memory map[string]int64) gpu.Model {
	names := slices.Sorted(maps.Keys(memory))
	if slices.ContainsFunc(names, func(name string) bool { _, has := m.Profile(name); return !has }) {
		m = withGenericGeometry(m, names)
	}
	m.Profiles = slices.Clone(m.Profiles)
	for i, p := range m.Profiles {
		// Ignore differences of up to 1%: the scheduler accepts a changed GPU model only while no task runs on it.
		if reportedMiB := memory[p.Name]; reportedMiB > 0 && math.Abs(float64(reportedMiB-p.MemoryMiB)) > 0.01*float64(reportedMiB) {
			m.Profiles[i].MemoryMiB = reportedMiB
		}
	}
	return m
}

// withGenericGeometry derives profiles from their names. NVIDIA's MIG user guide gives four compute slices to the A30
// and the RTX PRO 6000, and seven to all data-centre boards. Only an instance's share of the quota depends on that.
func withGenericGeometry(m gpu.Model, names []string) gpu.Model {
	slicesOfBoard := 7
	if strings.HasPrefix(m.Key, "A30-") || strings.HasPrefix(m.Key, "RTX") {
		slicesOfBoard = 4
	}
	m.Key = strings.TrimSuffix(m.Key, "-0GB") // The key has this suffix if the memory is unknown.
	m.ComputeSlices = cmp.Or(m.ComputeSlices, slicesOfBoard)
	m.Profiles = nil
	m.MemoryUnits = m.ComputeSlices // Assume as many memory slices as compute slices.

	for i, name := range names {
		p := gpu.Profile{Name: name, ID: i}
		var gb, parent int
		// The name is that of a GPU instance, such as 3g.40gb, or of a compute instance within one, such as 1c.3g.40gb.
		if n, _ := fmt.Sscanf(name, "%dg.%dgb", &p.ComputeSlices, &gb); n < 2 {
			fmt.Sscanf(name, "%dc.%dg.%dgb", &p.ComputeSlices, &parent, &gb) //nolint:errcheck // then ComputeSlices stays out of range
		}
		if p.ComputeSlices < 1 || p.ComputeSlices > m.ComputeSlices || gb < 1 {
			continue
		}
		p.MemoryUnits = p.ComputeSlices
		p.MaxPerGPU = m.ComputeSlices / p.ComputeSlices
		p.MemoryMiB = int64(gb) * 850 // This is a low estimate, because names round up by as much as 13 %.
		_, p.Variant, _ = strings.Cut(name, "+")
		for start := 0; start+p.MemoryUnits <= m.MemoryUnits; start++ {
			p.Starts = append(p.Starts, start)
		}
		m.Profiles = append(m.Profiles, p)
	}
	if len(m.Profiles) == 0 {
		m.MemoryUnits, m.ComputeSlices = 0, 0
	}
	slices.SortStableFunc(m.Profiles, func(a, b gpu.Profile) int {
		return cmp.Or(a.ComputeSlices-b.ComputeSlices, int(a.MemoryMiB-b.MemoryMiB))
	})
	return m
}

// hasGenericGeometry reports whether a board's profiles come from withGenericGeometry. Those of the built-in table
// always state their confidence.
func hasGenericGeometry(m gpu.Model) bool {
	return len(m.Profiles) > 0 && m.Profiles[0].Confidence == gpu.Confidence{}
}

// isStaticInstance reports whether a MIG instance was created in advance. The DRA driver publishes no placement for it.
func (d device) isStaticInstance() bool { return d.start < 0 }

// withPlacements replaces a generic geometry's MIG placements with those at which the DRA driver creates instances on
// demand.
func withPlacements(m gpu.Model, devices []device) gpu.Model {
	if !hasGenericGeometry(m) || devices[len(devices)-1].isStaticInstance() {
		return m
	}
	m.MemoryUnits = 0
	for i := range m.Profiles {
		p := &m.Profiles[i]
		p.Starts = nil
		for _, d := range devices {
			if d.profile == p.Name {
				p.Starts = append(p.Starts, d.start)
				p.MemoryUnits = d.units
				m.MemoryUnits = max(m.MemoryUnits, d.start+d.units)
			}
		}
		slices.Sort(p.Starts)
		p.MaxPerGPU = min(p.MaxPerGPU, len(p.Starts))
	}
	if m.Validate() != nil {
		m.MemoryUnits = 0
		m.ComputeSlices = 0
		m.Profiles = nil
	}
	return m
}

// podCapabilities disables parking (suspending a task to host memory) and MIG repartitioning, which gpupool does not
// support on Kubernetes.
func podCapabilities() gpu.Capabilities {
	return gpu.Capabilities{NoCheckpointReason: "pods cannot be parked", NoMIGChangeReason: "the cluster manages its MIG layout"}
}

// isReplica reports whether a GPU is a time-sliced or MPS replica. On Kubernetes, no other kind refuses to be combined
// with more GPUs.
func isReplica(c gpu.Capabilities) bool { return c.NoMultiGPUReason != "" }

// hasOnlySharedGPUReplicas reports whether some nodes offer nvidia.com/gpu, and all of them offer it as time-sliced or MPS
// replicas.
func (inv *Inventory) hasOnlySharedGPUReplicas(nodes Eligibility) (found bool) {
	inv.mu.Lock()
	defer inv.mu.Unlock()
	for name, n := range inv.byName { // map order is irrelevant: any one is enough
		if !nodes.allows(name) || podinfo.Amount(n.Status.Capacity, podinfo.ResourceGPU) == 0 || !n.hasGPUs() {
			continue
		}
		if !isReplica(n.host.GPUs[0].Capabilities) {
			return false
		}
		found = true
	}
	return found
}
