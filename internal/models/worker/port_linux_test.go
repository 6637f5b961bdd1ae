package worker

import (
	"net"
	"strconv"
	"testing"
)

// An engine binds its port long after the worker has chosen it.
func TestPortIsReservedUntilReleased(t *testing.T) {
	port, reservation, err := reservePort()
	if err != nil {
		t.Fatal(err)
	}
	defer reservation.Close()
	if port < firstPort {
		t.Errorf("port %d is in the range that outgoing connections use", port)
	}
	if second, err := reserve(port); err == nil {
		_ = second.Close()
		t.Errorf("port %d was reserved twice", port)
	}
	listener, err := new(net.ListenConfig).Listen(t.Context(), "tcp", "127.0.0.1:"+strconv.Itoa(port))
	if err != nil {
		t.Fatalf("the engine cannot listen on its port: %v", err)
	}
	defer listener.Close()
	_ = reservation.Close()
	if second, err := reserve(port); err == nil {
		_ = second.Close()
		t.Errorf("port %d was reserved while a program listens on it", port)
	}
}

func TestPortWithAClosingConnectionIsNotReserved(t *testing.T) {
	listener, err := net.ListenTCP("tcp", &net.TCPAddr{IP: net.IPv4(127, 0, 0, 1)})
	if err != nil {
		t.Fatal(err)
	}
	address := listener.Addr().(*net.TCPAddr)
	client, err := net.DialTCP("tcp", nil, address)
	if err != nil {
		t.Fatal(err)
	}
	defer client.Close()
	accepted, err := listener.Accept()
	if err != nil {
		t.Fatal(err)
	}
	_, _ = accepted.Close(), listener.Close()
	if reservation, err := reserve(address.Port); err == nil {
		_ = reservation.Close()
		t.Errorf("port %d was reserved", address.Port)
	}
}
