package main

import "golang.org/x/sys/unix"

// adoptOrphans keeps everything that this process starts among its descendants. Tasks and the daemon of MPS would
// otherwise outlive the server, as they are meant to.
func adoptOrphans() {
	_ = unix.Prctl(unix.PR_SET_CHILD_SUBREAPER, 1, 0, 0, 0) // Without it, the tasks are still cancelled.
}
