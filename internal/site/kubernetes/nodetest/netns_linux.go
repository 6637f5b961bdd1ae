package nodetest

import (
	"os"
	"runtime"

	"golang.org/x/sys/unix"
)

// inNetwork calls f on a thread that is in the control plane's network namespace. Sockets stay where they were created.
//
// The thread is moved back and reused. If it exited instead, the kernel would kill the programs of the control plane
// that happen to have been started from it (PR_SET_PDEATHSIG).
func (c *Cluster) inNetwork(f func()) error {
	runtime.LockOSThread()
	defer runtime.UnlockOSThread()
	outside, err := os.Open("/proc/thread-self/ns/net")
	if err != nil {
		return err
	}
	defer outside.Close()
	inside, err := os.Open(c.networkNamespace())
	if err != nil {
		return err
	}
	defer inside.Close()
	if err := unix.Setns(int(inside.Fd()), unix.CLONE_NEWNET); err != nil {
		return err
	}
	defer func() {
		if err := unix.Setns(int(outside.Fd()), unix.CLONE_NEWNET); err != nil {
			panic(err) // other goroutines would silently run in the wrong network
		}
	}()
	f()
	return nil
}
