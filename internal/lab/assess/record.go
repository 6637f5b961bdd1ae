package assess

import (
	"cmp"
	"math"
	"slices"

	"github.com/gpupool/gpupool/internal/core/gpu"
)

// state classifies a device during one step, the time resolution of the assessment.
type state uint8

const (
	free            state = iota // unallocated and unused
	freeUnmeasured               // unallocated, utilisation unknown
	usedUnallocated              // used without an allocation
	idle                         // allocated and unused
	busy                         // allocated and used
	heldUnmeasured               // allocated, utilisation unknown
)

// span is a range of steps in which a device's state and pod are constant.
type span struct {
	from, to int32
	pod      int32 // -1 = none
	state    state
}

func (s span) steps() int { return int(s.to - s.from) }

// reading is a device's measurements in one step. Utilisations are from 0 to 1, and negative values are unknown.
type reading struct {
	mean     float64 // mean utilisation
	peak     float64 // peak utilisation
	smPeak   float64 // peak SM activity if available, else peak; used to size slices
	memMiB   float64
	profiled bool // utilisation comes from a profiling metric
}

// board is a physical GPU.
type board struct {
	uuid, host, model string
	memMiB            float64    // total; 0 = unknown
	gpuModel          *gpu.Model // nil = unknown model
	pool              *pool      // set by usageHistory.pools
}

// device is a GPU, or a MIG instance of one.
type device struct {
	board           int    // an index into usageHistory.boards
	instance        string // identifies the MIG instance; empty for a whole GPU
	profile         string // of a MIG instance
	spans           []span
	use             usage // while unallocated
	profiledSteps   int
	unprofiledSteps int
	sharedSteps     int   // steps for which several pods held it
	previousPods    []int // the pods listed in the previous step
}

// pod is a holder of GPUs: a Kubernetes pod or a batch job.
type pod struct {
	namespace, name string
	devices         []int
	use             usage
}

// usage summarises a holder's readings.
type usage struct {
	smHistogram   [101]uint32 // busy steps, by smPeak in percent
	measuredSteps int         // steps with a known utilisation
	memMiB        float64     // peak; negative = never measured
}

func (u *usage) add(r reading, idleBelow float64) {
	u.memMiB = max(u.memMiB, r.memMiB)
	if r.peak >= 0 {
		u.measuredSteps++
	}
	if r.peak >= idleBelow {
		u.smHistogram[percentOf(r.smPeak)]++
	}
}

// percentOf rounds a fraction up to a whole percent, so that usage is never understated. The tolerance absorbs
// float32 rounding.
func percentOf(share float64) int { return int(math.Ceil(100*min(max(share, 0), 1) - 1e-4)) }

// p95 returns the p95 of SM activity over busy steps. Idle steps are excluded, because a mostly idle pod may still
// need a whole GPU when it runs.
func (u *usage) p95() float64 { return quantile(u.smHistogram[:], 0.95) / 100 }

// quantile is the smallest bin at or below which a share q of the counts are.
func quantile(bins []uint32, q float64) float64 {
	var sum uint64
	for _, n := range bins {
		sum += uint64(n)
	}
	left := int64(math.Ceil(q * float64(sum)))
	for i, n := range bins {
		left -= int64(n)
		if left <= 0 {
			return float64(i)
		}
	}
	return float64(len(bins) - 1)
}

// usageHistory is a cluster's monitoring history in compact form.
type usageHistory struct {
	window
	idleBelow   float64 // a device is unused in a step if its peak utilisation is below this
	boards      []*board
	devices     []*device
	pods        []*pod
	allocated   histograms // of allocated devices
	unallocated histograms
	models      []gpu.Model
	boardOf     map[string]int
	deviceOf    map[deviceKey]int
	podOf       map[podKey]int
}

// histograms count the steps of all devices by utilisation and by memory use, in percent.
type histograms struct{ use, memory [101]uint32 }

// deviceKey names a device: the GPU and the instance on it.
type deviceKey struct{ gpu, instance string }

// podKey names a holder. Clusters may have pods of the same name.
type podKey struct{ cluster, namespace, name string }

func newUsageHistory(w window, idleBelow float64) *usageHistory {
	return &usageHistory{
		window:    w,
		idleBelow: idleBelow,
		models:    gpu.Builtin(),
		boardOf:   map[string]int{},
		deviceOf:  map[deviceKey]int{},
		podOf:     map[podKey]int{},
	}
}

// deviceInfo describes a device, from a sample's labels or columns.
type deviceInfo struct {
	deviceKey
	host, model, profile string
}

// device returns a device's index, and registers the device if it is new.
func (h *usageHistory) device(info deviceInfo) int {
	b, ok := h.boardOf[info.gpu]
	if !ok {
		b = len(h.boards)
		h.boardOf[info.gpu] = b
		h.boards = append(h.boards, &board{uuid: info.gpu})
	}
	card := h.boards[b]
	card.host = cmp.Or(card.host, info.host)
	if card.model == "" && info.model != "" {
		card.model = info.model
		if m := modelOf(h.models, info.model, card.memMiB); m != nil {
			card.memMiB = max(card.memMiB, float64(m.MemoryMiB))
		}
	}
	d, ok := h.deviceOf[info.deviceKey]
	if !ok {
		d = len(h.devices)
		h.deviceOf[info.deviceKey] = d
		h.devices = append(h.devices,
			&device{board: b, instance: info.instance, profile: info.profile, use: usage{memMiB: -1}})
	}
	return d
}

// pod returns a pod's index, and registers the pod if it is new. It returns -1 for a key without a name.
func (h *usageHistory) pod(k podKey) int {
	if k.name == "" {
		return -1
	}
	p, ok := h.podOf[k]
	if !ok {
		p = len(h.pods)
		h.podOf[k] = p
		h.pods = append(h.pods, &pod{namespace: k.namespace, name: k.name, use: usage{memMiB: -1}})
	}
	return p
}

// choosePod picks a device's owner among the pods listed in one step, or -1 if there is none. It prefers the
// previous owner, because a new pod first appears alongside the one that it replaces. If the same pods are listed
// again, the device counts as shared.
func (d *device) choosePod(pods []int) int {
	pods = slices.DeleteFunc(pods, func(pod int) bool { return pod < 0 })
	if len(pods) == 0 {
		d.previousPods = d.previousPods[:0]
		return -1
	}
	slices.Sort(pods)
	if len(pods) > 1 && slices.Equal(pods, d.previousPods) {
		d.sharedSteps++
	}
	d.previousPods = append(d.previousPods[:0], pods...)
	if n := len(d.spans); n > 0 && slices.Contains(pods, int(d.spans[n-1].pod)) {
		return int(d.spans[n-1].pod)
	}
	return pods[0]
}

// put adds a device's reading for a step. Steps must be added in order. pod is -1 if the device is unallocated.
func (h *usageHistory) put(dev, step, pod int, x reading) {
	d := h.devices[dev]
	s := h.stateOf(pod, x)
	if x.peak >= 0 {
		if x.profiled {
			d.profiledSteps++
		} else {
			d.unprofiledSteps++
		}
	}
	b := h.boards[d.board]
	// The reading counts towards the pod if there is one, and otherwise towards the device.
	histogram := &h.unallocated
	summary := &d.use
	if pod >= 0 {
		p := h.pods[pod]
		histogram = &h.allocated
		summary = &p.use
		if !slices.Contains(p.devices, dev) {
			p.devices = append(p.devices, dev)
		}
	}
	summary.add(x, h.idleBelow)
	if x.mean >= 0 {
		histogram.use[percentOf(x.mean)]++
	}
	if x.memMiB >= 0 && b.memMiB > 0 && d.instance == "" {
		histogram.memory[percentOf(x.memMiB/b.memMiB)]++
	}
	d.spans = appendSpan(d.spans, span{int32(step), int32(step) + 1, int32(pod), s})
}

// appendSpan appends s, or extends the last span if s continues it.
func appendSpan(spans []span, s span) []span {
	if n := len(spans); n > 0 && spans[n-1].to == s.from && spans[n-1].pod == s.pod && spans[n-1].state == s.state {
		spans[n-1].to = s.to
		return spans
	}
	return append(spans, s)
}

func (h *usageHistory) stateOf(pod int, x reading) state {
	switch {
	case pod < 0 && x.peak < 0:
		return freeUnmeasured
	case pod < 0 && x.peak >= h.idleBelow:
		return usedUnallocated
	case pod < 0:
		return free
	case x.peak < 0:
		return heldUnmeasured
	case x.peak < h.idleBelow:
		return idle
	}
	return busy
}

// finalize drops whole-GPU data that MIG instances duplicate, and reports whether the data names any pod. If it
// does not, each device becomes its own permanent holder.
func (h *usageHistory) finalize() bool {
	partitioned := map[int]bool{}
	for _, d := range h.devices {
		if d.instance != "" {
			partitioned[d.board] = true
		}
	}
	for _, d := range h.devices {
		if d.instance == "" && partitioned[d.board] {
			d.spans = nil
		}
	}
	if len(h.pods) > 0 {
		return true
	}
	h.allocated = h.unallocated
	h.unallocated = histograms{}
	for i, d := range h.devices {
		p := h.pod(podKey{"", "", "GPU " + h.boards[d.board].uuid + d.instance})
		h.pods[p].devices = []int{i}
		h.pods[p].use = d.use
		oldSpans := d.spans
		d.spans = nil
		for _, s := range oldSpans {
			s.pod = int32(p)
			// Replace each unallocated state with its allocated counterpart.
			s.state = map[state]state{free: idle, freeUnmeasured: heldUnmeasured, usedUnallocated: busy}[s.state]
			d.spans = appendSpan(d.spans, s)
		}
	}
	return false
}
