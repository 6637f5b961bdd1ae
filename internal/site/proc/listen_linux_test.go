package proc

import (
	"net"
	"os"
	"slices"
	"testing"
)

func TestListenerIsHeldUntilClosed(t *testing.T) {
	socket, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	self := []int{os.Getpid()}
	all := Listening(self)
	i := slices.IndexFunc(all, func(l Listener) bool { return l.Port == socket.Addr().(*net.TCPAddr).Port })
	if i < 0 || !all[i].IsHeldBy(self) || all[i].IsHeldBy([]int{os.Getppid()}) {
		t.Fatalf("listeners %v: want %s, held by this process alone", all, socket.Addr())
	}
	if err := socket.Close(); err != nil || all[i].IsHeldBy(self) {
		t.Errorf("the closed socket is still held (error %v)", err)
	}
}
