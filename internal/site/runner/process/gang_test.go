package process

import (
	"net"
	"os"
	"path/filepath"
	"strconv"
	"testing"
	"time"

	"golang.org/x/sys/unix"

	"github.com/gpupool/gpupool/internal/site/runner"
	"github.com/gpupool/gpupool/internal/site/shim/protocol"
)

func TestGangPorts(t *testing.T) {
	root := t.TempDir()
	portOf := func(task uint64, member int) int {
		t.Helper()
		s := runner.Spec{ID: runner.ID{Task: task, Epoch: 1, Member: member}, Gang: runner.Gang{Hosts: []string{"a", "a"}}}
		if err := (&Runner{root: root}).setRendezvous(&s); err != nil { // a new runner each time, as after a restart
			t.Fatal(err)
		}
		return s.Gang.Port
	}
	link := func(port int) string { return filepath.Join(root, dirPorts, strconv.Itoa(port)) }
	check := func(err error) {
		t.Helper()
		if err != nil {
			t.Fatal(err)
		}
	}

	first := portOf(1, 0)
	l, err := net.ListenTCP("tcp", &net.TCPAddr{IP: net.IPv4(127, 0, 0, 1), Port: first})
	if err != nil {
		t.Skipf("another program has just taken the port: %v", err)
	}
	defer l.Close()
	if port := portOf(1, 1); port != first {
		t.Errorf("member 1 got port %d after member 0 began to listen on %d", port, first)
	}
	check(os.Remove(link(first)))
	second := portOf(1, 0)
	if second == first {
		t.Errorf("port %d was chosen although it is in use", first)
	}

	check(os.Remove(link(second)))
	check(os.Symlink("2.1.2", link(second)))
	running := protocol.DirOf(root, runner.ID{Task: 2, Epoch: 1, Member: 1})
	check(os.Mkdir(string(running), 0o700))
	check(os.WriteFile(running.Path(protocol.FileSpec), nil, 0o600))
	old := unix.NsecToTimeval(time.Now().Add(-time.Hour).UnixNano())
	check(unix.Lutimes(link(second), []unix.Timeval{old, old}))
	if port := portOf(1, 0); port == second {
		t.Errorf("port %d was chosen although a running gang has reserved it", port)
	}

	check(os.Remove(running.Path(protocol.FileSpec)))
	portOf(3, 0)
	if owner, _ := os.Readlink(link(second)); owner == "2.1.2" {
		t.Errorf("port %d is still reserved for a gang that has ended", second)
	}
}

func TestSingleMembersNeverShareAPort(t *testing.T) {
	r := &Runner{root: t.TempDir()}
	byPort := map[int]runner.Spec{}
	for task := range uint64(50) {
		s := runner.Spec{ID: runner.ID{Task: task + 1, Epoch: 1}}
		err := r.setRendezvous(&s)
		if _, taken := byPort[s.Gang.Port]; err != nil || taken || s.Gang.Peers != nil {
			t.Fatalf("task %d got %+v, %v", s.ID.Task, s.Gang, err)
		}
		byPort[s.Gang.Port] = s
	}
	for _, s := range byPort {
		r.releasePort(s)
	}
	if links, err := os.ReadDir(filepath.Join(r.root, dirPorts)); err != nil || len(links) > 0 {
		t.Errorf("ports are still reserved: %v, %v", links, err)
	}
}
