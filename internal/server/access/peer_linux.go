package access

import (
	"bytes"
	"encoding/binary"
	"errors"
	"fmt"
	"net"
	"os"
	"unsafe"

	"golang.org/x/sys/unix"

	"github.com/gpupool/gpupool/internal/server/auth"
)

// maxGroups is the kernel's NGROUPS_MAX.
const maxGroups = 65536

// peerOf returns the credentials that the peer had when it connected.
func peerOf(c *net.UnixConn) (p auth.Peer, err error) {
	raw, err := c.SyscallConn()
	if err != nil {
		return p, err
	}
	controlErr := raw.Control(func(fd uintptr) {
		var cred *unix.Ucred
		if cred, err = unix.GetsockoptUcred(int(fd), unix.SOL_SOCKET, unix.SO_PEERCRED); err == nil {
			p = auth.Peer{UID: cred.Uid, GID: cred.Gid, PID: int(cred.Pid), Confined: hasNoNewPrivs(cred.Pid)}
			p.Groups, err = peerGroups(fd)
		}
	})
	return p, errors.Join(controlErr, err)
}

// hasNoNewPrivs reports whether a process has no_new_privs set, and so cannot use sudo. It fails closed: the result is
// true if the process has exited.
func hasNoNewPrivs(pid int32) bool {
	b, err := os.ReadFile(fmt.Sprintf("/proc/%d/status", pid))
	return err != nil || !bytes.Contains(b, []byte("\nNoNewPrivs:\t0\n"))
}

// peerGroups reads SO_PEERGROUPS, for which x/sys has no function.
func peerGroups(fd uintptr) ([]uint32, error) {
	// A group ID takes 4 bytes. Try a small buffer first, and then the largest that can be needed.
	b := make([]byte, 64*4)
	for {
		size := uint32(len(b))
		_, _, errno := unix.Syscall6(unix.SYS_GETSOCKOPT, fd, unix.SOL_SOCKET, unix.SO_PEERGROUPS, uintptr(unsafe.Pointer(&b[0])), uintptr(unsafe.Pointer(&size)), 0) //nolint:gosec // getsockopt takes raw pointers.
		if errno == unix.ERANGE && len(b) < maxGroups*4 {
			b = make([]byte, maxGroups*4)
			continue
		}
		if errno != 0 {
			return nil, errno
		}
		groups := make([]uint32, 0, size/4)
		for i := range size / 4 {
			groups = append(groups, binary.NativeEndian.Uint32(b[i*4:]))
		}
		return groups, nil
	}
}
