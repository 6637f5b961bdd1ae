package controlplane

import (
	"fmt"
	"math/rand/v2"
	"net"
)

// Ports are chosen below the ephemeral range. Otherwise an outgoing connection could take a component's port while it
// is stopped.
const firstPort, lastPort = 20000, 29999

// reservePort finds a free TCP port. It holds the same UDP port until Stop, as a lock against other control planes.
func (p *Plane) reservePort(name string) (err error) {
	for range 100 {
		ip, port := net.IPv4(127, 0, 0, 1), firstPort+rand.N(lastPort-firstPort+1)
		var lock *net.UDPConn
		if lock, err = net.ListenUDP("udp", &net.UDPAddr{IP: ip, Port: port}); err != nil {
			continue
		}
		p.portLocks = append(p.portLocks, lock)
		var l *net.TCPListener
		if l, err = net.ListenTCP("tcp", &net.TCPAddr{IP: ip, Port: port}); err == nil {
			p.ports[name] = port
			return l.Close()
		}
	}
	return fmt.Errorf("no port from %d to %d is free for %s: %w", firstPort, lastPort, name, err)
}
