package rawtcp

import (
	"bytes"
	"crypto/rand"
	"errors"
	"fmt"
	"io"
	"net"
	"os"
	"testing"
	"time"
)

func connect(t *testing.T) (near, far *net.TCPConn) {
	t.Helper()
	l, err := net.ListenTCP("tcp", &net.TCPAddr{IP: net.IPv4(127, 0, 0, 1)})
	if err != nil {
		t.Fatal(err)
	}
	defer l.Close()
	if near, err = net.DialTCP("tcp", nil, l.Addr().(*net.TCPAddr)); err == nil {
		far, err = l.AcceptTCP()
	}
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { _, _ = near.Close(), far.Close() })
	return near, far
}

func describe(n int, err error) string {
	if op, ok := errors.AsType[*net.OpError](err); ok {
		return fmt.Sprintln(n, op.Op, op.Net, op.Err, op.Timeout())
	}
	return fmt.Sprintln(n, err)
}

func TestSameResultsAsPackageNet(t *testing.T) {
	for name, prepare := range map[string]func(near, far *net.TCPConn) error{ // map order is irrelevant
		"data":     func(_, far *net.TCPConn) error { _, err := far.Write([]byte("abc")); return err },
		"end":      func(_, far *net.TCPConn) error { return far.CloseWrite() },
		"reset":    func(_, far *net.TCPConn) error { return errors.Join(far.SetLinger(0), far.Close()) },
		"closed":   func(near, _ *net.TCPConn) error { return near.Close() },
		"deadline": func(near, _ *net.TCPConn) error { return near.SetDeadline(time.Unix(1, 0)) },
		"closed during the read": func(near, _ *net.TCPConn) error {
			time.AfterFunc(10*time.Millisecond, func() { _ = near.Close() })
			return nil
		},
	} {
		results := func(wrap func(net.Conn) net.Conn) string {
			near, far := connect(t)
			c := wrap(near)
			if err := prepare(near, far); err != nil {
				t.Fatal(err)
			}
			return describe(c.Read(make([]byte, 8))) + describe(c.Read(nil)) + describe(c.Write([]byte("de")))
		}
		if got, want := results(Wrap), results(func(c net.Conn) net.Conn { return c }); got != want {
			t.Errorf("%s: got\n%swant\n%s", name, got, want)
		}
	}
}

func TestWriteLargerThanTheSocketBuffer(t *testing.T) {
	near, far := connect(t)
	c, data := Wrap(near), make([]byte, 32<<20)
	_, _ = rand.Read(data)
	_ = near.SetWriteBuffer(256 << 10)
	_ = c.SetWriteDeadline(time.Now().Add(20 * time.Millisecond))
	n, err := c.Write(data)
	if !errors.Is(err, os.ErrDeadlineExceeded) {
		t.Fatalf("without a reader, it wrote %d bytes: %v", n, err)
	}
	go func() {
		defer c.Close()
		_ = c.SetWriteDeadline(time.Time{})
		_, _ = c.Write(data[n:]) // The reader checks the result.
	}()
	if got, err := io.ReadAll(Wrap(far)); err != nil || !bytes.Equal(got, data) {
		t.Errorf("read %d bytes that differ from the %d written: %v", len(got), len(data), err)
	}
}
