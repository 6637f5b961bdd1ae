package process

import (
	"fmt"
	"net"
	"os"
	"path/filepath"
	"slices"
	"strconv"
	"time"

	"github.com/gpupool/gpupool/internal/site/runner"
	"github.com/gpupool/gpupool/internal/site/shim/protocol"
)

// dirPorts is the directory that reserves each gang's rendezvous port with a symbolic link. The link's name is the
// port, and its target is TASK.EPOCH.MEMBERS: the task, its attempt and its member count. A link is created atomically,
// and survives a restart of the server.
const dirPorts = "ports"

// minPortReservation is the least time for which a port stays reserved. It covers the start of a gang, when
// some members may have ended before others exist.
const minPortReservation = time.Minute

// setRendezvous fills in the addresses and the port of a gang whose members all run on this machine. A task with one
// member gets only a port.
func (r *Runner) setRendezvous(s *runner.Spec) (err error) {
	r.gangPortMu.Lock()
	defer r.gangPortMu.Unlock()
	s.Gang.Port, err = r.reservePort(portOwner(*s))
	if len(s.Gang.Hosts) < 2 {
		return nil // Most such tasks never use their port, so the lack of one must not stop them.
	}
	s.Gang.Peers = slices.Repeat([]string{"127.0.0.1"}, len(s.Gang.Hosts))
	if err != nil {
		return fmt.Errorf("cannot reserve a port for task %d: %w", s.ID.Task, err)
	}
	return nil
}

// portOwner is the target of the link that reserves a task's port.
func portOwner(s runner.Spec) string {
	return fmt.Sprintf("%d.%d.%d", s.ID.Task, s.ID.Epoch, max(len(s.Gang.Hosts), 1))
}

// releasePort frees the port of an ended task with one member at once, so that a sweep of short tasks leaves no pile of
// links for each start to read.
func (r *Runner) releasePort(s runner.Spec) {
	if len(s.Gang.Hosts) > 1 {
		return
	}
	r.gangPortMu.Lock()
	defer r.gangPortMu.Unlock()
	link := filepath.Join(r.root, dirPorts, strconv.Itoa(s.Gang.Port))
	if owner, _ := os.Readlink(link); owner == portOwner(s) {
		_ = os.Remove(link) // Otherwise reservePort removes it later.
	}
}

// reservePort returns the port of a gang, choosing one if it has none. It also releases the ports of gangs that have
// ended.
func (r *Runner) reservePort(gang string) (int, error) {
	dir := filepath.Join(r.root, dirPorts)
	if err := os.MkdirAll(dir, 0o700); err != nil {
		return 0, err
	}
	links, err := os.ReadDir(dir)
	if err != nil {
		return 0, err
	}
	reserved := map[string]bool{}
	for _, link := range links {
		path := filepath.Join(dir, link.Name())
		owner, _ := os.Readlink(path) // An entry that is not a link is treated like an ended gang.
		if owner == gang {
			return strconv.Atoi(link.Name())
		}
		info, err := link.Info()
		ended := err == nil && time.Since(info.ModTime()) > minPortReservation && !r.hasMembers(owner)
		released := ended && os.Remove(path) == nil
		reserved[link.Name()] = !released
	}
	port, err := runner.GangPort(r.root+gang, func(port int) bool { return !reserved[strconv.Itoa(port)] && canListen(port) })
	if err != nil {
		return 0, err
	}
	return port, os.Symlink(gang, filepath.Join(dir, strconv.Itoa(port)))
}

// hasMembers reports whether any member of a gang still has state on disk. gang is TASK.EPOCH.MEMBERS, so the parsed
// id.Member is the member count.
func (r *Runner) hasMembers(gang string) bool {
	id, _ := runner.ParseID(gang)
	memberCount := id.Member
	for id.Member = range memberCount {
		if r.dir(id).Has(protocol.FileSpec) {
			return true
		}
	}
	return false
}

// canListen reports whether a TCP port is free on all addresses, as torch's store needs it.
func canListen(port int) bool {
	l, err := net.ListenTCP("tcp", &net.TCPAddr{Port: port})
	return err == nil && l.Close() == nil
}
