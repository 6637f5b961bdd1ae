package published

import (
	"fmt"
	"slices"
)

// Check recomputes free capacity, allocation and scores from the list of placements, and reports the first
// difference from the cluster's cached state.
func (c *Cluster) Check() error {
	want := make([]host, len(c.hosts))
	for i, h := range c.hosts {
		want[i] = host{Host: h.Host, inputIndex: h.inputIndex, cpu: h.CPUMilli, mem: h.MemMiB, totalFree: milliGPU * h.GPUs,
			free: slices.Repeat([]int{milliGPU}, h.GPUs), kinds: make([]bool, h.GPUs+1)}
	}
	milli := int64(0)
	for n, p := range c.placed {
		if err := want[p.host].replay(p); err != nil {
			return fmt.Errorf("placement %d, on host %d: %w", n, want[p.host].inputIndex, err)
		}
		milli += int64(p.task.TotalMilli())
	}
	if milli != c.allocatedMilli {
		return fmt.Errorf("allocated: kept %d, placements add up to %d", c.allocatedMilli, milli)
	}
	for i := range c.hosts {
		h, w := &c.hosts[i], &want[i]
		if h.cpu != w.cpu || h.mem != w.mem || h.totalFree != w.totalFree || !slices.Equal(h.free, w.free) || !slices.Equal(h.kinds, w.kinds) {
			return fmt.Errorf("host %d: kept %+v, placements give %+v", h.inputIndex, *h, *w)
		}
	}
	// map order is irrelevant: any wrong class is an error
	for _, k := range c.classes {
		c.refresh(k)
		if err := c.checkScores(k, want); err != nil {
			return fmt.Errorf("task %+v, %w", k.task, err)
		}
	}
	return nil
}

// replay applies a placement, and returns an error if it is invalid or overcommits the host.
func (h *host) replay(p placement) error {
	t := p.task
	if len(p.gpus) != t.GPUs {
		return fmt.Errorf("got %d GPUs, asked for %d", len(p.gpus), t.GPUs)
	}
	if t.GPUs > 0 && !t.accepts(h.Model) {
		return fmt.Errorf("got a %q, asked for %q", h.Model, t.Models)
	}
	for i, g := range p.gpus {
		if g < 0 || g >= len(h.free) || slices.Contains(p.gpus[:i], g) {
			return fmt.Errorf("got GPUs %v of %d", p.gpus, len(h.free))
		}
		h.free[g] -= t.Milli
		h.totalFree -= t.Milli
		if h.free[g] < 0 {
			return fmt.Errorf("GPU %d is %d thousandths over its size", g, -h.free[g])
		}
	}
	if t.GPUs > 0 {
		h.kinds[t.kind()] = true
	}
	h.cpu -= t.CPUMilli
	h.mem -= t.MemMiB
	if h.cpu < 0 || h.mem < 0 {
		return fmt.Errorf("%d thousandths of a core and %d MiB left", h.cpu, h.mem)
	}
	return nil
}

func (c *Cluster) checkScores(k *class, hosts []host) error {
	for i := range hosts {
		want := noFit
		if hosts[i].fits(&k.task) {
			want = c.policy.score(&hosts[i], &k.task)
		}
		if k.score[i] != want {
			return fmt.Errorf("host %d: kept score %d, wanted %d", hosts[i].inputIndex, k.score[i], want)
		}
	}
	return nil
}
