package proc

import (
	"cmp"
	"fmt"
	"os"
	"runtime"

	"golang.org/x/sys/unix"
)

// InNetwork calls f in the network namespace of a process. Sockets that f creates stay in that namespace. Only root may
// enter another namespace; if entering fails, the error starts with errPrefix.
func InNetwork(pid int, errPrefix string, f func() error) error {
	if NetNamespace(pid) == NetNamespace(os.Getpid()) {
		return f()
	}
	targetNS, err1 := os.Open(Path(pid, "ns/net"))
	originalNS, err2 := os.Open("/proc/self/ns/net")
	defer targetNS.Close()
	defer originalNS.Close()
	if err := cmp.Or(err1, err2); err != nil {
		return err
	}
	done := make(chan error)
	go func() {
		runtime.LockOSThread()
		if err := unix.Setns(int(targetNS.Fd()), unix.CLONE_NEWNET); err != nil {
			runtime.UnlockOSThread()
			done <- fmt.Errorf("%s: %w", errPrefix, err)
			return
		}
		err := f()
		if unix.Setns(int(originalNS.Fd()), unix.CLONE_NEWNET) == nil { // Otherwise the thread ends with this goroutine.
			runtime.UnlockOSThread()
		}
		done <- err
	}()
	return <-done
}
