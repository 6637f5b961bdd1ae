package gather

import (
	"io"
	"net"
	"runtime"
	"testing"
	"testing/synctest"
	"time"

	"golang.org/x/sys/unix"

	"github.com/gpupool/gpupool/internal/site/unittest"
)

// mutedPair returns a connection that has gathered once, and the engine's end of it.
func mutedPair(t *testing.T) (*Conn, *net.TCPConn) {
	t.Helper()
	l, err := net.Listen("tcp", "127.0.0.1:0")
	unittest.Contains(t, "listen", err, "")
	defer l.Close()
	conn, err := net.Dial("tcp", l.Addr().String())
	unittest.Contains(t, "dial", err, "")
	engine, err := l.Accept()
	unittest.Contains(t, "accept", err, "")
	t.Cleanup(func() { _, _ = conn.Close(), engine.Close() })
	c := NewConn(conn)
	_ = c.SetReadDeadline(time.Now().Add(time.Minute)) // Only a fault waits for it.
	_, _ = io.WriteString(engine, "a")
	_, err = c.Read(make([]byte, 2))
	unittest.Contains(t, "read", err, "")
	c.Gather(0)
	var lowWater int
	_ = c.socket.Control(func(fd uintptr) { lowWater, _ = unix.GetsockoptInt(int(fd), unix.SOL_SOCKET, unix.SO_RCVLOWAT) })
	unittest.Equal(t, "low-water mark", lowWater, mutedBytes)
	return c, engine.(*net.TCPConn)
}

// A stream that slows down, and the next response on its connection, must not wait for mutedBytes.
func TestMutedSocketWakesAWaitingRead(t *testing.T) {
	c, engine := mutedPair(t)
	go func() {
		for c.muted.Load() {
			time.Sleep(time.Millisecond)
		}
		_, _ = io.WriteString(engine, "b")
	}()
	b := make([]byte, 2)
	n, err := c.Read(b)
	unittest.Contains(t, "read", err, "")
	unittest.Equal(t, "bytes", string(b[:n]), "b")
}

// A response without a length ends with its connection, so a reset must not look like that end.
func TestMutedSocketTellsAResetFromAnEnd(t *testing.T) {
	for linger, want := range map[int]string{-1: "", 0: "connection reset"} {
		c, engine := mutedPair(t)
		_, _ = io.WriteString(engine, "b")
		_, _ = engine.SetLinger(linger), engine.Close()
		got, err := io.ReadAll(c)
		unittest.Contains(t, "read", err, want)
		if want == "" {
			unittest.Equal(t, "bytes", string(got), "b")
		}
	}
}

func TestNothingGathersWhereDataMayBeLeft(t *testing.T) {
	socket, engine := mutedPair(t)
	_, _ = io.WriteString(engine, "bc")
	near, far := net.Pipe()
	defer near.Close()
	go func() { _, _ = io.WriteString(far, "b") }()
	for c, size := range map[*Conn]int{socket: 1, NewConn(near): 2} {
		_, err := c.Read(make([]byte, size))
		unittest.Contains(t, "read", err, "")
		synctest.Test(t, func(t *testing.T) {
			began := time.Now()
			c.Gather(time.Second)
			unittest.Equal(t, "wait", time.Since(began), 0)
		})
	}
}

// Under Nagle's algorithm, as in Python's http.server, an engine holds its tokens until the last one is acknowledged. Linux
// does that when it is read, and the held tokens must not gather a second time.
func TestMutedSocketReadsWhatNagleHasHeld(t *testing.T) {
	if runtime.GOOS != "linux" {
		t.Skip("only Linux acknowledges within a read")
	}
	c, engine := mutedPair(t)
	unittest.Contains(t, "Nagle", engine.SetNoDelay(false), "")
	b := make([]byte, 8)
	for range 30 { // Linux acknowledges the first 16 segments at once.
		for _, token := range []string{"b", "c", "d"} {
			_, _ = io.WriteString(engine, token)
		}
		n, err := c.Read(b)
		unittest.Contains(t, "read", err, "")
		if string(b[:n]) != "bcd" {
			t.Fatalf("read %q of bcd", b[:n])
		}
	}
}
