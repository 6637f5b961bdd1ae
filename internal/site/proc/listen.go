package proc

import (
	"cmp"
	"context"
	"encoding/hex"
	"errors"
	"net"
	"os"
	"slices"
	"strconv"
	"strings"
	"syscall"
	"time"
)

// Listener is a listening TCP socket.
type Listener struct {
	IP   net.IP // an address at which it can be reached
	Port int

	uid   int
	inode uint32
}

// Listening lists the TCP sockets on which the processes listen. They must share a network namespace.
func Listening(pids []int) []Listener {
	if len(pids) == 0 {
		return nil
	}
	holders := SocketHolders(pids)
	return slices.DeleteFunc(listeners(Path(pids[0], "net")), func(l Listener) bool { return holders[l.inode] == nil })
}

// IsHeldBy reports whether one of the processes still has the socket open. That is far cheaper than listing sockets
// again, for which the kernel walks a hash table that grows with the machine's memory.
func (l Listener) IsHeldBy(pids []int) bool { return SocketHolders(pids)[l.inode] != nil }

// PortOwners returns the UID of each socket that listens on a TCP port of this process's loopback. Unlike
// Listening, it needs no access to the processes that hold them.
func PortOwners(port int) (uids []int) {
	// A starting engine is polled often, and a refused connection costs a hundredth of reading the table.
	conn, err := (&net.Dialer{Timeout: time.Second}).DialContext(context.Background(), "tcp", "127.0.0.1:"+strconv.Itoa(port))
	if err == nil {
		_ = conn.Close()
	} else if errors.Is(err, syscall.ECONNREFUSED) {
		return nil
	}
	for _, l := range listeners("/proc/self/net") {
		if l.Port == port {
			uids = append(uids, l.uid)
		}
	}
	return uids
}

// listeners lists the listening TCP sockets of the network namespace that netDir (/proc/PID/net) describes.
func listeners(netDir string) (out []Listener) {
	for line := range strings.Lines(readFile(netDir+"/tcp") + readFile(netDir+"/tcp6")) {
		if l, ok := parseListener(line); ok {
			out = append(out, l)
		}
	}
	return out
}

// parseListener reads a line of /proc/net/tcp: "0: 0100007F:1F90 00000000:0000 0A … uid … inode …".
func parseListener(line string) (l Listener, ok bool) {
	const listening = "0A"
	f := strings.Fields(line)
	if len(f) < 10 || f[3] != listening {
		return l, false
	}
	addr, hexPort, _ := strings.Cut(f[1], ":")
	ip, err1 := hex.DecodeString(addr)
	port, err2 := strconv.ParseUint(hexPort, 16, 16)
	uid, err3 := strconv.Atoi(f[7])
	inode, err4 := strconv.ParseUint(f[9], 10, 32)
	if cmp.Or(err1, err2, err3, err4) != nil || len(ip)%4 != 0 {
		return l, false
	}
	for word := range slices.Chunk(ip, 4) { // The kernel prints each word in the machine's order, little-endian.
		slices.Reverse(word)
	}
	l = Listener{IP: ip, Port: int(port), uid: uid, inode: uint32(inode)}
	if l.IP.IsUnspecified() {
		l.IP = net.IPv4(127, 0, 0, 1)
		if len(ip) == net.IPv6len {
			l.IP = net.IPv6loopback
		}
	}
	return l, true
}

// NetNamespace names the network namespace of a process, or returns "" if it has exited.
func NetNamespace(pid int) string {
	name, _ := os.Readlink(Path(pid, "ns/net"))
	return name
}

// Connections returns the inodes of the established TCP sockets in this process's network namespace, by the local port
// that they are connected to. It is empty without /proc.
func Connections() map[int][]string {
	const established = "01"
	byPort := map[int][]string{}
	for line := range strings.Lines(readFile("/proc/self/net/tcp") + readFile("/proc/self/net/tcp6")) {
		f := strings.Fields(line)
		if len(f) < 10 || f[3] != established {
			continue
		}
		from, _, _ := strings.Cut(f[1], ":")
		to, hexPort, _ := strings.Cut(f[2], ":")
		if port, err := strconv.ParseUint(hexPort, 16, 16); err == nil && from == to {
			byPort[int(port)] = append(byPort[int(port)], f[9])
		}
	}
	return byPort
}
