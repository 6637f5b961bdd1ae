package client

import (
	"bufio"
	"context"
	"errors"
	"net/http"
	"strconv"
	"strings"
)

// WithIdleConnections keeps up to n idle connections open, for that many concurrent calls. The default
// is 16.
func WithIdleConnections(n int) Option {
	return func(c *Client) {
		if t, ok := c.http.Transport.(*http.Transport); ok {
			t.MaxIdleConnsPerHost = n
		}
	}
}

// Memory returns the server's resident memory in bytes. It requires permission to read /metrics, and
// fails unless the server runs on Linux.
func (c *Client) Memory(ctx context.Context) (int64, error) {
	k := get("/metrics")
	k.accept = "text/plain"
	resp, err := c.open(ctx, k)
	if err != nil {
		return 0, err
	}
	defer resp.Body.Close()
	for lines := bufio.NewScanner(resp.Body); lines.Scan(); {
		if v, ok := strings.CutPrefix(lines.Text(), "process_resident_memory_bytes "); ok {
			f, err := strconv.ParseFloat(v, 64)
			return int64(f), err
		}
	}
	return 0, errors.New("the server's metrics lack process_resident_memory_bytes, which only Linux provides")
}
