// Package rawtcp makes the small reads and writes of a TCP connection cheaper, for streams of tokens.
//
// Package net announces each system call to Go's scheduler, in case it blocks. In a process that was idle, as a gateway
// is between two tokens, that wakes the runtime's monitor thread, which then polls every 20 µs until the process is idle
// again. A call with MSG_DONTWAIT cannot block, so this package makes it unannounced. Waiting, deadlines and closing
// are still left to package net.
//
// With this package, the gateway relays 1.26 times as many tokens for each core (BenchmarkProxy/answers/http in
// internal/models/openai). The raw calls are compiled out under the race detector. Their tests must therefore stay in
// make test, which CI runs without it.
package rawtcp

import "net"

// Listener applies Wrap to the connections that it accepts.
type Listener struct{ net.Listener }

// Accept implements net.Listener.
func (l Listener) Accept() (net.Conn, error) {
	c, err := l.Listener.Accept()
	if err != nil {
		return nil, err
	}
	return Wrap(c), nil
}
