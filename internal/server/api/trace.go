package api

import "github.com/gpupool/gpupool/internal/lazyregexp"

// TraceHeader links a submission to a distributed trace.
type TraceHeader struct {
	Trace string `header:"Traceparent" doc:"W3C Trace Context: the task's trace joins this one, and its process gets it as TRACEPARENT. A malformed value is ignored"`
}

// traceparent matches the W3C Trace Context header, including future versions.
var traceparent = lazyregexp.New(`^[0-9a-f]{2}-[0-9a-f]{32}-[0-9a-f]{16}-[0-9a-f]{2}(-[[:graph:]]{1,64})?$`)

// trace returns the header, or "" if it is malformed, which must not fail a submission.
func (h TraceHeader) trace() string {
	if traceparent().MatchString(h.Trace) {
		return h.Trace
	}
	return ""
}
