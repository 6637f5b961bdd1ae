package nodetest

import (
	"context"
	"errors"
	"fmt"
	"io"
	"net"
	"net/http"
)

// serviceAddress is the cluster IP and port of the Service "kubernetes".
const serviceAddress = "10.0.0.1:443"

func (c *Cluster) networkNamespace() string { return fmt.Sprintf("/proc/%d/ns/net", c.network.pid) }

// Enter returns a command prefix that runs a program in the control plane's network namespace.
func (c *Cluster) Enter() []string { return []string{"nsenter", "--net=" + c.networkNamespace()} }

// Dial connects to the IP address and TCP port of a pod, a node or the control plane.
func (c *Cluster) Dial(ctx context.Context, addr string) (conn net.Conn, err error) {
	netnsErr := c.inNetwork(func() { conn, err = new(net.Dialer).DialContext(ctx, "tcp4", addr) })
	return conn, errors.Join(err, netnsErr)
}

// Forward returns a loopback address that leads into the cluster. It calls target for each connection, from any
// goroutine.
func (c *Cluster) Forward(target func() string) string {
	l := c.listen("127.0.0.1:0")
	c.forward(l, target)
	return l.Addr().String()
}

// Serve runs an HTTP server that pods can reach until the test ends, and returns its URL.
func (c *Cluster) Serve(h http.Handler) string {
	var l net.Listener
	c.must(c.inNetwork(func() { l = c.listen(ControlIP + ":0") }))
	go http.Serve(l, h) //nolint:errcheck // It ends with its listener.
	return "http://" + l.Addr().String()
}

func (c *Cluster) listen(addr string) net.Listener {
	l, err := net.Listen("tcp4", addr)
	c.must(err)
	c.t.Cleanup(func() { l.Close() }) //nolint:errcheck // the test is over
	return l
}

func (c *Cluster) forward(l net.Listener, target func() string) {
	ctx := c.t.Context()
	go func() {
		for {
			client, err := l.Accept()
			if err != nil {
				return
			}
			go func() {
				defer client.Close()
				server, err := c.Dial(ctx, target())
				if err != nil {
					return // the client sees a closed connection, as with kubectl port-forward
				}
				defer server.Close()
				go copyAndClose(server, client)
				copyAndClose(client, server)
			}()
		}
	}()
}

func copyAndClose(to, from net.Conn) {
	io.Copy(to, from)              //nolint:errcheck // either side may hang up
	to.(*net.TCPConn).CloseWrite() //nolint:errcheck // as above
}

// CutOff takes the node from the network. Its connections are not closed: their packets vanish.
func (n *Node) CutOff() { n.cluster.must(n.Command("ip", "link", "set", "eth0", "down").Run()) }
