package people

import (
	"os"
	"runtime"
	"unsafe"

	"golang.org/x/sys/unix"

	"github.com/gpupool/gpupool/internal/core/work"
)

// CanRead tries, as root, whether a user can open a file or folder. Only one thread becomes the
// user, and it is not used again.
func CanRead(u work.User, path string) bool {
	can := make(chan bool)
	go func() {
		runtime.LockOSThread()                               // never unlocked: the thread ends with the goroutine
		groups := unsafe.Pointer(unsafe.SliceData(u.Groups)) //nolint:gosec // as the kernel wants it
		if _, _, errno := unix.RawSyscall(unix.SYS_SETGROUPS, uintptr(len(u.Groups)), uintptr(groups), 0); errno != 0 {
			can <- false
			return
		}
		if unix.Setfsgid(int(u.GID)) != nil || unix.Setfsuid(int(u.UID)) != nil { // with it go root's rights to files
			can <- false
			return
		}
		f, err := os.OpenFile(path, os.O_RDONLY|unix.O_NONBLOCK, 0) // a pipe may have nobody at its other end
		if err == nil {
			f.Close() //nolint:errcheck // only opened
		}
		can <- err == nil
	}()
	return <-can
}
