package proc

import (
	"net"
	"os"
	"syscall"
	"testing"
)

func TestPortIsNotConfusedWithItsSuccessor(t *testing.T) {
	syscall.ForkLock.RLock() // Another test's child would keep the port bound until its exec.
	defer syscall.ForkLock.RUnlock()
	first, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	p, err := FindPort([]int{os.Getpid()}, first.Addr().(*net.TCPAddr).Port)
	if err != nil {
		t.Fatal(err)
	}
	conn, err := p.Dial(t.Context())
	if err != nil {
		t.Fatal(err)
	}
	_, _ = conn.Close(), first.Close()
	if second, err := net.Listen("tcp", first.Addr().String()); err == nil { // Otherwise another program has taken it.
		defer second.Close()
	}
	if _, err := p.Dial(t.Context()); err == nil {
		t.Error("it connected to another socket")
	}
}
