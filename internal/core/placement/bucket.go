package placement

import "math/bits"

// bucket holds the hosts, or the GPUs, that are in one state, such as all hosts with three free GPUs. The score of a
// placement also depends on the host's free CPU, so the members are binned by it. Scoring a few members of each bin is
// then nearly as good as scoring all of them.
type bucket struct {
	ofGPUs   bool // the members are GPU numbers, not host numbers
	size     int
	nonEmpty uint32 // bit l is set if bins[l] has members
	bins     [cpuLevels]*cpuBin
}

// cpuLevels is the number of bins: two for each doubling from a quarter of a core to a thousand cores.
const cpuLevels = 26

// cpuLevelOf returns the bin for an amount of free CPU.
func cpuLevelOf(milli int64) int {
	if milli < 256 {
		return 0
	}
	n := bits.Len64(uint64(milli)) // at least 9
	// The highest bit selects the doubling and the next bit its half: 256 to 383 is bin 1, 384 to 511 is bin 2.
	return min(2*(n-9)+1+int(milli>>(n-2)&1), cpuLevels-1)
}

// update inserts (sign 1) or removes (-1) a host or one of its GPUs.
func (b *bucket) update(h *Host, member, sign int) {
	if sign > 0 {
		b.insert(h.cpuLevel, member, h.total)
	} else {
		b.remove(h.cpuLevel, member)
	}
}

// insert adds host or GPU number i to the bin of a CPU level. total is all the CPU and memory of its host.
func (b *bucket) insert(level, i int, total resources) {
	if b.bins[level] == nil {
		b.bins[level] = &cpuBin{ofGPUs: b.ofGPUs}
	}
	b.bins[level].insert(i, total)
	b.nonEmpty |= 1 << level
	b.size++
}

func (b *bucket) remove(level, i int) {
	b.bins[level].remove(i)
	if b.bins[level].len() == 0 {
		b.nonEmpty &^= 1 << level
	}
	b.size--
}

// hostIndex buckets hosts by two counts for one GPU model: free, their free GPUs, and linked, the largest number of
// free GPUs in one NVLink domain.
type hostIndex struct {
	buckets [][]*bucket     // [free][linked]
	counts  []int           // [free] is the number of hosts
	domain  *topologyDomain // the rack or other domain that is indexed; nil in the index of a whole pool
}

func (hi *hostIndex) bucketFor(free, linked int) *bucket {
	for len(hi.buckets) <= free {
		// Row n has n+1 buckets, because linked ranges from 0 to free.
		hi.buckets = append(hi.buckets, make([]*bucket, len(hi.buckets)+1))
		hi.counts = append(hi.counts, 0)
	}
	if hi.buckets[free][linked] == nil {
		hi.buckets[free][linked] = &bucket{}
	}
	return hi.buckets[free][linked]
}

// maxMembers returns how many gang members of n whole GPUs each would fit, ignoring CPU and memory.
func (hi *hostIndex) maxMembers(n int) int {
	sum := 0
	for free := n; free < len(hi.counts); free++ {
		sum += free / n * hi.counts[free]
	}
	return sum
}

// maxFree returns the largest number of free GPUs in one host.
func (hi *hostIndex) maxFree() int {
	for free := len(hi.counts) - 1; free > 0; free-- {
		if hi.counts[free] > 0 {
			return free
		}
	}
	return 0
}

// shareIndex buckets the shared GPUs of one tenant by their free capacity, in thousandths of a GPU.
type shareIndex struct {
	freeMilli bitset // the keys of the buckets that are not empty
	buckets   map[int]*bucket
}

func (si *shareIndex) bucketFor(free int) *bucket {
	if si.buckets[free] == nil {
		si.buckets[free] = &bucket{ofGPUs: true}
	}
	return si.buckets[free]
}
