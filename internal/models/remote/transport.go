package remote

import (
	"context"
	"errors"
	"net"
	"net/http"
	"net/netip"
	"net/url"
	"slices"
	"syscall"
	"time"

	"github.com/gpupool/gpupool/internal/models/gather"
)

const connectTimeout = 5 * time.Second // A selector's request waits this long for a remote that drops packets.

// A request that meets the closing of its idle connection fails, and is not sent again. So connections are closed here first:
// uvicorn and llama.cpp close theirs after 5 s, and the load balancers that end TLS after 60 s or more.
const plainIdleTimeout, tlsIdleTimeout = 4 * time.Second, 50 * time.Second

var errPublicHTTP = errors.New("plain HTTP is only for private addresses")

// newTransport returns a transport that honours HTTPS_PROXY, HTTP_PROXY, NO_PROXY, SSL_CERT_FILE and SSL_CERT_DIR. It is used
// without an http.Client, so it follows no redirect.
func newTransport(base *url.URL) *http.Transport {
	dialer := &net.Dialer{Timeout: connectTimeout}
	t := &http.Transport{
		Proxy:                  http.ProxyFromEnvironment,
		DialContext:            dialer.DialContext,
		ForceAttemptHTTP2:      true,
		HTTP2:                  &http.HTTP2Config{SendPingTimeout: 15 * time.Second}, // One lost connection would hang all streams.
		TLSHandshakeTimeout:    connectTimeout,
		IdleConnTimeout:        tlsIdleTimeout,
		MaxIdleConnsPerHost:    1024,
		MaxResponseHeaderBytes: 64 << 10,
		DisableCompression:     true, // Some servers would hold a stream back for it.
	}
	if base.Scheme == "https" {
		return t
	}
	// The address is checked as it is dialled, so a name cannot resolve differently after the check.
	dialer.ControlContext = func(_ context.Context, _, address string, _ syscall.RawConn) error {
		if to, err := netip.ParseAddrPort(address); err != nil || !isPrivate(to.Addr()) {
			return errPublicHTTP
		}
		return nil
	}
	t.Proxy, t.IdleConnTimeout = proxyIfPrivate, plainIdleTimeout
	t.DialContext = func(ctx context.Context, network, address string) (net.Conn, error) {
		conn, err := dialer.DialContext(ctx, network, address)
		if err != nil {
			return nil, err
		}
		return gather.NewConn(conn), nil
	}
	return t
}

// proxyIfPrivate checks the destination behind a proxy, of which the dialler sees nothing.
func proxyIfPrivate(req *http.Request) (*url.URL, error) {
	proxy, err := http.ProxyFromEnvironment(req)
	if proxy == nil {
		return nil, err
	}
	all, err := net.DefaultResolver.LookupNetIP(req.Context(), "ip", req.URL.Hostname())
	if slices.ContainsFunc(all, func(a netip.Addr) bool { return !isPrivate(a) }) {
		err = errPublicHTTP
	}
	return proxy, err
}

// isPrivate includes the shared range of RFC 6598, which Tailscale and some clusters use. It leaves out link-local addresses,
// where clouds serve their machines' credentials.
func isPrivate(a netip.Addr) bool {
	a = a.Unmap()
	return a.IsLoopback() || a.IsUnspecified() || a.IsPrivate() || netip.MustParsePrefix("100.64.0.0/10").Contains(a)
}
