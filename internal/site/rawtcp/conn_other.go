//go:build !linux || race

package rawtcp

import "net"

// Wrap returns c. The race detector needs package net's own calls, to see that a read follows its write.
func Wrap(c net.Conn) net.Conn { return c }
