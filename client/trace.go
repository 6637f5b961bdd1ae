package client

import "strings"

// WithTrace sends a W3C traceparent header with every call, so that submitted tasks join that trace. A
// value that is empty or not valid in a header is ignored, because tracing must not make a call fail.
func WithTrace(traceparent string) Option {
	if strings.ContainsFunc(traceparent, func(r rune) bool { return r < '!' || r > '~' }) {
		traceparent = ""
	}
	return func(c *Client) { c.trace = traceparent }
}
