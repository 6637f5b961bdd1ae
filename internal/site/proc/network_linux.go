package proc

import (
	"cmp"
	"fmt"
	"os"
	"runtime"

	"golang.org/x/sys/unix"
)

// InNetwork calls f in the network namespace of a process. A socket that f creates stays in it. Only root
// may enter another namespace, and denied begins the error for anyone else.
func InNetwork(pid int, denied string, f func() error) error {
	if Network(pid) == Network(os.Getpid()) {
		return f()
	}
	theirs, err1 := os.Open(Path(pid, "ns/net"))
	ours, err2 := os.Open("/proc/self/ns/net")
	defer theirs.Close()
	defer ours.Close()
	if err := cmp.Or(err1, err2); err != nil {
		return err
	}
	done := make(chan error)
	go func() {
		runtime.LockOSThread()
		if err := unix.Setns(int(theirs.Fd()), unix.CLONE_NEWNET); err != nil {
			runtime.UnlockOSThread()
			done <- fmt.Errorf("%s: %w", denied, err)
			return
		}
		err := f()
		if unix.Setns(int(ours.Fd()), unix.CLONE_NEWNET) == nil { // Otherwise the thread ends with this goroutine.
			runtime.UnlockOSThread()
		}
		done <- err
	}()
	return <-done
}
