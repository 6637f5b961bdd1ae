package tracing

import (
	"crypto/sha256"
	"encoding/binary"
	"encoding/hex"
	"fmt"

	"github.com/gpupool/gpupool/internal/core/work"
	"github.com/gpupool/gpupool/internal/lazyregexp"
)

// idGenerator derives trace and span IDs by hashing. They survive a restart, and a task's traceparent can be computed
// without any state.
type idGenerator struct {
	installation string
	sample       float64 // fraction of derived traces to sample, from 0 to 1
}

// traceContext identifies a task's trace and its sampling decision.
type traceContext struct {
	traceID [16]byte
	parent  []byte // the client's span; nil without one
	sampled bool
}

// traceparent matches the W3C Trace Context header. Future versions may append fields.
var traceparent = lazyregexp.New(`^([0-9a-f]{2})-([0-9a-f]{32})-([0-9a-f]{16})-([0-9a-f]{2})(-.*)?$`)

// parseTraceparent parses a traceparent header, and reports whether it is valid.
func parseTraceparent(s string) (traceContext, bool) {
	m := traceparent().FindStringSubmatch(s)
	// The groups are the version, trace ID, parent span ID, flags and extra fields. Version ff is invalid, and version
	// 00 has no extra fields.
	if len(m) == 0 || m[1] == "ff" || m[1] == "00" && m[5] != "" {
		return traceContext{}, false
	}
	var t traceContext
	b, _ := hex.DecodeString(m[2])
	parent, _ := hex.DecodeString(m[3])
	flags, _ := hex.DecodeString(m[4])
	copy(t.traceID[:], b)
	t.parent = parent
	t.sampled = flags[0]&1 == 1
	return t, t.traceID != [16]byte{} && string(parent) != string(make([]byte, 8)) // IDs of all zeros are invalid.
}

func formatTraceparent(trace [16]byte, span []byte, sampled bool) string {
	flags := 0
	if sampled {
		flags = 1
	}
	return fmt.Sprintf("00-%x-%x-%02x", trace, span, flags)
}

// traceFor returns the client's trace if parent is valid, and otherwise a trace derived from the task ID.
func (g idGenerator) traceFor(task work.TaskID, parent string) traceContext {
	if t, ok := parseTraceparent(parent); ok {
		return t
	}
	var t traceContext
	copy(t.traceID[:], g.hash("trace", task, 0, "", 0))
	// Sampling depends only on the trace ID, so all servers agree.
	// 53 bits of the ID, which a float64 holds exactly, serve as a uniform random number.
	t.sampled = float64(binary.BigEndian.Uint64(t.traceID[8:])>>11) < g.sample*(1<<53)
	return t
}

// span returns a span ID. at distinguishes spans with the same name and epoch (the task's allocation number).
func (g idGenerator) span(task work.TaskID, epoch uint32, name string, at work.Time) []byte {
	return g.hash("span", task, epoch, name, at)[:8]
}

func (g idGenerator) hash(kind string, task work.TaskID, epoch uint32, name string, at work.Time) []byte {
	sum := sha256.Sum256(fmt.Appendf(nil, "gpupool\x00%s\x00%s\x00%d\x00%d\x00%s\x00%d", kind, g.installation, task, epoch, name, at))
	return sum[:]
}
