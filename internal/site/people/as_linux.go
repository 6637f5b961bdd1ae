package people

import (
	"cmp"
	"fmt"
	"runtime"
	"unsafe"

	"golang.org/x/sys/unix"

	"github.com/gpupool/gpupool/internal/core/work"
)

// As calls f on a dedicated thread with the file permissions of u, or of this process if u is nil. Only root can
// pass a user. Programs that f starts cannot gain privileges, but run as root unless f sets their credentials.
func As(u *work.User, f func() error) error {
	result := make(chan error)
	go func() {
		runtime.LockOSThread() // It is never unlocked, so the thread ends with the goroutine.
		if err := restrictThread(u); err != nil {
			result <- fmt.Errorf("cannot act as user %d: %w", u.UID, err)
			return
		}
		result <- f()
	}()
	return <-result
}

func restrictThread(u *work.User) error {
	if u == nil {
		return nil
	}
	groups := unsafe.Pointer(unsafe.SliceData(u.Groups)) //nolint:gosec // The wrapper would change every thread.
	if _, _, errno := unix.RawSyscall(unix.SYS_SETGROUPS, uintptr(len(u.Groups)), uintptr(groups), 0); errno != 0 {
		return errno
	}
	return cmp.Or(unix.Setfsgid(int(u.GID)), unix.Setfsuid(int(u.UID)), unix.Prctl(unix.PR_SET_NO_NEW_PRIVS, 1, 0, 0, 0))
}
