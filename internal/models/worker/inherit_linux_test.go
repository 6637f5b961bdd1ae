package worker

import (
	"net"
	"testing"

	"github.com/gpupool/gpupool/internal/site/unittest"
)

func TestOnlyTheConnectionsOfAFormerLeaderAreInherited(t *testing.T) {
	engine, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	defer engine.Close()
	request := func() net.Conn {
		conn, err := net.Dial("tcp", engine.Addr().String())
		if err != nil {
			t.Fatal(err)
		}
		t.Cleanup(func() { _ = conn.Close() })
		return conn
	}
	r := new(replica)
	r.Port, r.ready = engine.Addr().(*net.TCPAddr).Port, true
	w := &worker{replicas: map[string]*replica{"m": r}}
	inherited := func(leader string) int {
		w.beginTerm(leader)
		w.pruneInherited()
		return len(r.inherited)
	}

	unittest.Equal(t, "at first", inherited("a"), 0)
	first, _ := request(), request()
	unittest.Equal(t, "under the same leader", inherited("a"), 0)
	unittest.Equal(t, "under the next", inherited("b"), 2)
	request()
	_ = first.Close()
	unittest.Equal(t, "after one has ended, and the new leader has sent one", inherited("b"), 1)
	w.term.began = w.term.began.Add(-maxInheritance)
	unittest.Equal(t, "if the former leader hangs", inherited("b"), 0)
}
