//go:build !linux

package cluster

import "syscall"

func limitRetransmissions(string, string, syscall.RawConn) error { return nil }
