package ray

import (
	"encoding/hex"
	"fmt"
	"maps"
	"math"
	"slices"
	"strings"
	"time"

	"google.golang.org/protobuf/encoding/protowire"
)

// State is what Ray says of a cluster: its nodes, and what it lacks.
type State struct {
	nodes   []node
	pending []demand   // tasks and actors that no node has room for now
	gangs   [][]demand // placement groups, likewise
	asked   []demand   // by ray.autoscaler.sdk.request_resources: room that the cluster shall have, used or not
}

// amounts are those of resources, such as GPU and CPU.
type amounts map[string]float64

const (
	gpus = "GPU"
	cpus = "CPU"
)

type demand struct {
	needs  amounts
	count  int
	labels []label // that the node must have
	with   string  // it must be on one node with those of the same word; "" = with nobody
	apart  string  // likewise, never on one node with them
	raw    []byte  // as Ray wrote it
}

func (d demand) String() string {
	var out []string
	for _, k := range slices.Sorted(maps.Keys(d.needs)) {
		out = append(out, fmt.Sprintf("%g %s", d.needs[k], k))
	}
	for _, l := range d.labels {
		is := "is"
		if l.not {
			is = "is not"
		}
		out = append(out, fmt.Sprintf("a node whose label %s %s %s", l.key, is, strings.Join(l.values, " or ")))
	}
	return strings.Join(out, ", ")
}

// label is one that a node must have with one of these values, or with none of them.
type label struct {
	key    string
	values []string
	not    bool
}

type node struct {
	id       string // Ray's
	instance string // what its worker named it
	free     amounts
	total    amounts
	labels   map[string]string
	status   status
	idle     time.Duration
}

// status is that of a node.
type status uint64

const (
	running  status = 1
	dead     status = 2
	idling   status = 3
	draining status = 4
)

// usable reports whether a node takes work.
func (n node) usable() bool { return n.status == running || n.status == idling }

// node finds the one of a worker: the newest, should there have been others.
func (s State) node(instance string) (node, bool) {
	for _, n := range slices.Backward(s.nodes) {
		if n.instance == instance && n.status != dead {
			return n, true
		}
	}
	i := slices.IndexFunc(s.nodes, func(n node) bool { return n.instance == instance })
	if i < 0 {
		return node{}, false
	}
	return s.nodes[i], true
}

// The field numbers below are those of Ray's autoscaler.proto and common.proto. The messages are decoded by
// hand because generated code is far larger and no faster to start: protoc-gen-go writes 1,500 lines for
// only the fields that we use, and 27,000 for Ray's own files, against about 200 lines here and in gcs.go.

// field is one of a message: value of a number, bytes of everything else.
type field struct {
	number protowire.Number
	value  uint64
	bytes  []byte
}

// each walks the fields of a message, as far as it can be read.
func each(m []byte, f func(field)) {
	for len(m) > 0 {
		number, kind, n := protowire.ConsumeTag(m)
		if n < 0 {
			return
		}
		m = m[n:]
		x := field{number: number}
		switch kind {
		case protowire.VarintType:
			x.value, n = protowire.ConsumeVarint(m)
		case protowire.Fixed64Type:
			x.value, n = protowire.ConsumeFixed64(m)
		case protowire.BytesType:
			x.bytes, n = protowire.ConsumeBytes(m)
		default:
			n = protowire.ConsumeFieldValue(number, kind, m)
		}
		if n < 0 {
			return
		}
		m = m[n:]
		f(x)
	}
}

func appendBytes(m []byte, number protowire.Number, b []byte) []byte {
	return protowire.AppendBytes(protowire.AppendTag(m, number, protowire.BytesType), b)
}

func appendNumber(m []byte, number protowire.Number, v uint64) []byte {
	return protowire.AppendVarint(protowire.AppendTag(m, number, protowire.VarintType), v)
}

// parseState reads a GetClusterResourceStateReply.
func parseState(reply []byte) (s State) {
	each(reply, func(f field) {
		if f.number != 1 {
			return
		}
		each(f.bytes, func(f field) {
			switch f.number {
			case 3:
				s.nodes = append(s.nodes, parseNode(f.bytes))
			case 4:
				s.pending = append(s.pending, parseCounted(f.bytes))
			case 5:
				s.gangs = append(s.gangs, parseGang(f.bytes))
			case 6:
				each(f.bytes, func(f field) {
					if f.number == 1 {
						s.asked = append(s.asked, parseCounted(f.bytes))
					}
				})
			}
		})
	})
	return s
}

func parseNode(m []byte) node {
	n := node{free: amounts{}, total: amounts{}, labels: map[string]string{}}
	each(m, func(f field) {
		switch f.number {
		case 1:
			n.id = hex.EncodeToString(f.bytes)
		case 2:
			n.instance = string(f.bytes)
		case 4:
			n.free.add(f.bytes)
		case 5:
			n.total.add(f.bytes)
		case 8:
			n.status = status(f.value)
		case 9:
			n.idle = time.Duration(min(f.value, math.MaxInt64/uint64(time.Millisecond))) * time.Millisecond // bounded
		case 13:
			k, v := pair(f.bytes)
			n.labels[k] = string(v.bytes)
		}
	})
	return n
}

// pair is an entry of a map.
func pair(m []byte) (key string, value field) {
	each(m, func(f field) {
		if f.number == 1 {
			key = string(f.bytes)
		} else {
			value = f
		}
	})
	return key, value
}

func (a amounts) add(entry []byte) {
	k, v := pair(entry)
	if x := math.Float64frombits(v.value); x > 0 && !math.IsInf(x, 0) { // not for NaN either
		a[k] = x
	}
}

// parseGang reads a GangResourceRequest. Newer versions of Ray say it twice: the second time with
// what else would do, which is left aside.
func parseGang(m []byte) (out []demand) {
	each(m, func(f field) {
		if f.number == 1 {
			out = append(out, parseDemand(f.bytes))
		}
	})
	return out
}

func parseCounted(m []byte) (d demand) {
	count := uint64(1)
	each(m, func(f field) {
		switch f.number {
		case 1:
			d = parseDemand(f.bytes)
		case 2:
			count = f.value
		}
	})
	d.count = int(min(count, maxCount)) // bounded
	return d
}

// maxCount is how many requests of one kind are looked at: nobody gets more workers at once.
const maxCount = 10_000

// parseDemand reads a ResourceRequest.
func parseDemand(m []byte) demand {
	d := demand{needs: amounts{}, count: 1, raw: m}
	seen := false
	each(m, func(f field) {
		switch f.number {
		case 1:
			d.needs.add(f.bytes)
		case 2: // PlacementConstraint: 1 = on another node than its like, 2 = on the same
			each(f.bytes, func(f field) {
				if key, _ := pair(f.bytes); f.number == 2 {
					d.with = key
				} else {
					d.apart = key
				}
			})
		case 3: // LabelSelector: what follows the first would do as well
			if !seen {
				each(f.bytes, func(f field) { d.labels = append(d.labels, parseLabel(f.bytes)) })
			}
			seen = true
		}
	})
	return d
}

// parseLabel reads a LabelSelectorConstraint.
func parseLabel(m []byte) (l label) {
	each(m, func(f field) {
		switch f.number {
		case 1:
			l.key = string(f.bytes)
		case 2:
			l.not = f.value == 2
		case 3:
			l.values = append(l.values, string(f.bytes))
		}
	})
	return l
}
