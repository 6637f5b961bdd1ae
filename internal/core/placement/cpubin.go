package placement

import "math/bits"

// cpuBin is one part of a bucket, which is a set of hosts or GPUs in the same state, such as all hosts with three free
// GPUs. The bin holds the members whose hosts have about the same free CPU.
//
// It finds the next member with enough CPU and memory without visiting each. For that it keeps an upper bound on the
// free resources for every word of the bitset, and for every block of 64 words.
//
// Bounds are maintained lazily. They start at the hosts' totals, and a search that fails on a whole
// word lowers that word's bound to what is really free. The search sets boundLowered on the word's hosts, so that
// the bound is raised again when they get resources back. While nothing is short, allocations do not touch the bounds.
//
// Member i is in word i>>6 and block i>>12. A bound of {-1, -1} is the initial value, before any host has raised it.
type cpuBin struct {
	bitset
	ofGPUs     bool // the members are GPU numbers, not host numbers
	wordBound  []resources
	blockBound []resources
}

// resources is an amount of CPU, in thousandths of a core, and of host memory, in MiB.
type resources struct{ cpu, mem int64 }

// covers reports whether a is enough. A reservation can leave a host with a negative amount, which is
// still enough for a request that needs none.
func (a resources) covers(need resources) bool {
	return max(a.cpu, 0) >= need.cpu && max(a.mem, 0) >= need.mem
}

func (a *resources) raiseTo(b resources) { a.cpu, a.mem = max(a.cpu, b.cpu), max(a.mem, b.mem) }

// insert adds a member whose host has the given total.
func (bin *cpuBin) insert(i int, total resources) {
	bin.add(i)
	bin.raiseBound(i, total)
}

// raiseBound records that the host of member i may have the given resources free.
func (bin *cpuBin) raiseBound(i int, free resources) {
	w := i >> 6
	for len(bin.wordBound) <= w {
		bin.wordBound = append(bin.wordBound, resources{-1, -1})
	}
	for len(bin.blockBound) <= w>>6 {
		bin.blockBound = append(bin.blockBound, resources{-1, -1})
	}
	bin.wordBound[w].raiseTo(free)
	bin.blockBound[w>>6].raiseTo(free)
}

// nextFit returns the smallest member that is at least i and whose host covers need, or -1.
func (c *Cluster) nextFit(bin *cpuBin, i int, need resources) int {
	for i = bin.next(i); i >= 0; i = bin.next(i) {
		w := i >> 6
		switch {
		case !bin.blockBound[w>>6].covers(need):
			i = (w>>6 + 1) << 12 // Skip to the next block.
		case !bin.wordBound[w].covers(need):
			i = (w + 1) << 6 // Skip to the next word.
		default:
			if n := c.searchWord(bin, i, need); n >= 0 {
				return n
			}
			i = (w + 1) << 6
		}
	}
	return -1
}

// searchWord is nextFit within the word of i. If no member of the whole word fits, it lowers the
// word's bound.
func (c *Cluster) searchWord(bin *cpuBin, i int, need resources) int {
	w := i >> 6
	word := bin.levels[0][w]
	maxFree := resources{-1, -1}
	// Visit the members from i on. The shifts clear the bits below i, and each step clears the lowest bit.
	for rest := word >> (i & 63) << (i & 63); rest != 0; rest &= rest - 1 {
		n := w<<6 + bits.TrailingZeros64(rest)
		free := c.hostOf(n, bin.ofGPUs).available()
		if free.covers(need) {
			return n
		}
		maxFree.raiseTo(free)
	}
	sawWholeWord := i&63 == 0 || word&(1<<(i&63)-1) == 0 // The word has no member below i.
	if sawWholeWord {
		for rest := word; rest != 0; rest &= rest - 1 {
			c.hostOf(w<<6+bits.TrailingZeros64(rest), bin.ofGPUs).boundLowered = true
		}
		bin.wordBound[w] = maxFree
		bin.lowerBlockBound(w >> 6)
	}
	return -1
}

// lowerBlockBound recomputes the bound of a block from those of its words.
func (bin *cpuBin) lowerBlockBound(block int) {
	bound := resources{-1, -1}
	for _, a := range bin.wordBound[block<<6 : min((block+1)<<6, len(bin.wordBound))] {
		bound.raiseTo(a)
	}
	bin.blockBound[block] = bound
}

// hostOf returns the host of a bucket's member, which is a GPU or the host itself.
func (c *Cluster) hostOf(member int, isGPU bool) *Host {
	if isGPU {
		member = c.GPUs[member].Host
	}
	return c.Hosts[member]
}
