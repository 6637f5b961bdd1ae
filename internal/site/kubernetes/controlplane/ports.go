package controlplane

import (
	"fmt"
	"math/rand/v2"
	"net"
)

// Ports come from below those that the kernel hands out. One of those could go to any connection
// before its program starts, or while a test has it down.
const firstPort, lastPort = 20000, 29999

// reserve finds a free TCP port. Its twin in UDP is held until Stop, which keeps other planes off.
func (p *Plane) reserve(name string) (err error) {
	for range 100 {
		ip, port := net.IPv4(127, 0, 0, 1), firstPort+rand.N(lastPort-firstPort+1)
		var twin *net.UDPConn
		if twin, err = net.ListenUDP("udp", &net.UDPAddr{IP: ip, Port: port}); err != nil {
			continue
		}
		p.twins = append(p.twins, twin)
		var l *net.TCPListener
		if l, err = net.ListenTCP("tcp", &net.TCPAddr{IP: ip, Port: port}); err == nil {
			p.ports[name] = port
			return l.Close()
		}
	}
	return fmt.Errorf("no port from %d to %d is free for %s: %w", firstPort, lastPort, name, err)
}
