package ray

import (
	"cmp"
	"fmt"
	"maps"
	"math"
	"slices"
	"strings"
	"time"

	"google.golang.org/protobuf/encoding/protowire"
)

// State is a cluster's nodes and unmet demand, as Ray reports them.
type State struct {
	nodes     []node
	pending   []demand   // tasks and actors that fit on no node
	gangs     [][]demand // pending placement groups
	requested []demand   // minimum capacity, from ray.autoscaler.sdk.request_resources
}

// resources maps Ray resource names, such as GPU and CPU, to quantities.
type resources map[string]float64

const (
	gpus = "GPU"
	cpus = "CPU"
)

// demand is a number of identical resource requests.
type demand struct {
	needs        resources
	count        int
	labels       []labelConstraint
	affinity     string // requests with the same key must share a node; "" = none
	antiAffinity string // requests with the same key must not share a node
	raw          []byte // the encoded request, to report it back as infeasible
}

func (d demand) String() string {
	var out []string
	for _, k := range slices.Sorted(maps.Keys(d.needs)) {
		out = append(out, fmt.Sprintf("%g %s", d.needs[k], k))
	}
	for _, l := range d.labels {
		operator := "is"
		if l.negated {
			operator = "is not"
		}
		out = append(out, fmt.Sprintf("a node whose label %s %s %s", l.key, operator, strings.Join(l.values, " or ")))
	}
	return strings.Join(out, ", ")
}

// labelConstraint requires a node's label to be one of values or, if negated, none of them.
type labelConstraint struct {
	key     string
	values  []string
	negated bool
}

type node struct {
	id       string // Ray's node ID, as raw bytes
	instance string // TASK.EPOCH.MEMBER, set by the worker
	free     resources
	total    resources
	labels   map[string]string
	status   status
	idle     time.Duration
}

// status is Ray's NodeStatus.
type status uint64

const (
	running  status = 1
	dead     status = 2
	idling   status = 3
	draining status = 4
)

// usable reports whether the node accepts work.
func (n node) usable() bool { return n.status == running || n.status == idling }

// node finds a node by instance ID. If several match, it prefers the last live one.
func (s State) node(instance string) (found node, ok bool) {
	for _, n := range s.nodes {
		if n.instance == instance && (!ok || n.status != dead) {
			found, ok = n, true
		}
	}
	return found, ok
}

// The field numbers below are those of Ray's autoscaler.proto and common.proto. The messages are decoded by
// hand because generated code is far larger and no faster to start: protoc-gen-go writes 1,500 lines for
// only the fields that we use, and 27,000 for Ray's own files, against about 150 lines here and in gcs.go.

// message is an encoded protobuf message. Its accessors take a field number, and return the zero value
// for a field that is missing.
type message []byte

// field is one occurrence of a protobuf field. Numbers are in value; strings and nested messages are in bytes.
type field struct {
	value uint64
	bytes message
}

// fields returns the occurrences of a field, as far as the message can be read.
func (m message) fields(want protowire.Number) (found []field) {
	for len(m) > 0 {
		number, kind, n := protowire.ConsumeTag(m)
		if n < 0 {
			break
		}
		m = m[n:]
		var f field
		switch kind {
		case protowire.VarintType:
			f.value, n = protowire.ConsumeVarint(m)
		case protowire.Fixed64Type:
			f.value, n = protowire.ConsumeFixed64(m)
		case protowire.BytesType:
			f.bytes, n = protowire.ConsumeBytes(m)
		default:
			n = protowire.ConsumeFieldValue(number, kind, m)
		}
		if n < 0 {
			break
		}
		m = m[n:]
		if number == want {
			found = append(found, f)
		}
	}
	return found
}

// last returns a field that is not repeated. If it occurs twice, the last one counts.
func (m message) last(n protowire.Number) field {
	if all := m.fields(n); len(all) > 0 {
		return all[len(all)-1]
	}
	return field{}
}

func (m message) number(n protowire.Number) uint64 { return m.last(n).value }
func (m message) text(n protowire.Number) string   { return string(m.last(n).bytes) }
func (m message) child(n protowire.Number) message { return m.last(n).bytes }

// repeated parses each occurrence of a field.
func repeated[T any](m message, n protowire.Number, parse func(message) T) (out []T) {
	for _, f := range m.fields(n) {
		out = append(out, parse(f.bytes))
	}
	return out
}

func appendBytes(m []byte, number protowire.Number, b []byte) []byte {
	return protowire.AppendBytes(protowire.AppendTag(m, number, protowire.BytesType), b)
}

func appendNumber(m []byte, number protowire.Number, v uint64) []byte {
	return protowire.AppendVarint(protowire.AppendTag(m, number, protowire.VarintType), v)
}

// parseState reads a GetClusterResourceStateReply.
func parseState(reply message) State {
	m := reply.child(1)
	s := State{nodes: repeated(m, 3, parseNode), pending: repeated(m, 4, parseCounted), gangs: repeated(m, 5, parseGang)}
	for _, constraint := range m.fields(6) {
		s.requested = append(s.requested, repeated(constraint.bytes, 1, parseCounted)...)
	}
	return s
}

// parseNode reads a NodeState.
func parseNode(m message) node {
	idleMS := min(m.number(9), math.MaxInt64/uint64(time.Millisecond))
	n := node{
		id:       m.text(1),
		instance: m.text(2),
		free:     parseAmounts(m, 4),
		total:    parseAmounts(m, 5),
		status:   status(m.number(8)),
		idle:     time.Duration(idleMS) * time.Millisecond,
		labels:   map[string]string{},
	}
	for _, entry := range m.fields(13) {
		n.labels[entry.bytes.text(1)] = entry.bytes.text(2)
	}
	return n
}

// parseAmounts reads a field that is a map<string, double>.
func parseAmounts(m message, n protowire.Number) resources {
	a := resources{}
	for _, entry := range m.fields(n) {
		if x := math.Float64frombits(entry.bytes.number(2)); x > 0 && !math.IsInf(x, 0) { // This also drops NaN.
			a[entry.bytes.text(1)] = x
		}
	}
	return a
}

// parseGang reads a GangResourceRequest. Newer Ray versions repeat the bundles in another field with fallback
// options, which is ignored.
func parseGang(m message) []demand { return repeated(m, 1, parseDemand) }

// parseCounted reads a ResourceRequestByCount.
func parseCounted(m message) demand {
	d := parseDemand(m.child(1))
	d.count = int(min(cmp.Or(m.number(2), 1), maxCount))
	return d
}

// maxCount caps the number of identical requests that one plan considers.
const maxCount = 10_000

// parseDemand reads a ResourceRequest.
func parseDemand(m message) demand {
	d := demand{needs: parseAmounts(m, 1), count: 1, raw: m}
	for _, constraint := range m.fields(2) { // PlacementConstraint: 1 = anti-affinity, 2 = affinity
		d.antiAffinity = cmp.Or(constraint.bytes.child(1).text(1), d.antiAffinity)
		d.affinity = cmp.Or(constraint.bytes.child(2).text(1), d.affinity)
	}
	if selectors := m.fields(3); len(selectors) > 0 { // LabelSelector: all but the first are fallbacks
		d.labels = repeated(selectors[0].bytes, 1, parseLabel)
	}
	return d
}

// parseLabel reads a LabelSelectorConstraint.
func parseLabel(m message) labelConstraint {
	return labelConstraint{
		key:     m.text(1),
		negated: m.number(2) == 2, // the operator NOT_IN
		values:  repeated(m, 3, func(value message) string { return string(value) }),
	}
}
