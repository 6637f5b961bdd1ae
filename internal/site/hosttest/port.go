package hosttest

import (
	"errors"
	"math/rand/v2"
	"net"
	"strconv"
	"syscall"
	"testing"
)

// FreeAddress is FreePort in the form host:port.
func FreeAddress(t testing.TB) string {
	t.Helper()
	return "127.0.0.1:" + strconv.Itoa(FreePort(t))
}

// FreePort reserves a TCP port on 127.0.0.1 until the test ends, for a program that binds it itself.
//
// The port is below the ephemeral range, so the kernel gives it to no other socket, even while that program
// restarts. The UDP port of the same number serves as a lock against tests in other processes.
func FreePort(t testing.TB) int {
	t.Helper()
	const first, count = 30000, 1000 // above the ports of gangs and of the test control plane, and below those of engines
	loopback := net.IPv4(127, 0, 0, 1)
	for _, i := range rand.Perm(count) {
		port := first + i
		lock, err := net.ListenUDP("udp4", &net.UDPAddr{IP: loopback, Port: port})
		if err != nil {
			continue
		}
		t.Cleanup(func() { _ = lock.Close() })
		if canBind(port) {
			return port
		}
	}
	t.Fatalf("no free port from %d to %d", first, first+count-1)
	return 0
}

// canBind reports whether a TCP port is unused. Unlike net.Listen it also rejects a port in TIME_WAIT, which a
// program without SO_REUSEADDR could not bind. ForkLock keeps a child process from inheriting the socket.
func canBind(port int) bool {
	syscall.ForkLock.RLock()
	defer syscall.ForkLock.RUnlock()
	fd, err := syscall.Socket(syscall.AF_INET, syscall.SOCK_STREAM, 0)
	if err != nil {
		return false
	}
	err = syscall.Bind(fd, &syscall.SockaddrInet4{Port: port, Addr: [4]byte{127, 0, 0, 1}})
	return errors.Join(err, syscall.Close(fd)) == nil
}
