package cluster

import (
	"context"
	"crypto/tls"
	"encoding/json"
	"fmt"
	"io"
	"log/slog"
	"net"
	"net/http"
	"net/http/httptrace"
	"net/http/httputil"
	"net/url"
	"path"
	"slices"
	"strconv"
	"strings"
	"sync/atomic"
	"time"

	"github.com/gpupool/gpupool/client"
	"github.com/gpupool/gpupool/client/apitype"
	"github.com/gpupool/gpupool/internal/core/work"
	"github.com/gpupool/gpupool/internal/models/openai"
	"github.com/gpupool/gpupool/internal/server/loop"
)

// HTTP headers that the members of a cluster set.
const (
	HeaderRole      = "Gpupool-Role"      // "leader" or "follower"
	headerSeq       = "Gpupool-Fact"      // the leader's last sequence number, in the response to a forwarded write
	headerForwarded = "Gpupool-Forwarded" // one value for each hop, which prevents loops
	headerWaited    = "Gpupool-Waited"    // how long a forwarded model request has waited so far
)

func (m *Member) setHandler(h http.Handler) { m.activeHandler.Store(&h) }

// serveAs installs the handler of a follower, or of the leader if lag is nil. The handler's requests, including
// streams, are cancelled when ctx ends. Inference is not: a request that has its engine needs no leader any more.
func (m *Member) serveAs(ctx context.Context, l *loop.Loop, lag *lagTracker) {
	local := m.Handler(l)
	m.localHandler.Store(&local)
	untilRoleEnds := func(next http.Handler) http.Handler {
		return http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
			if ctx.Err() != nil && hold(r) {
				return
			}
			if apitype.AsksModel(r.URL.Path) {
				next.ServeHTTP(w, r)
				return
			}
			requestCtx, cancel := context.WithCancelCause(r.Context())
			defer cancel(nil)
			defer context.AfterFunc(ctx, func() { cancel(http.ErrServerClosed) })()
			next.ServeHTTP(w, r.WithContext(requestCtx))
		})
	}

	if lag == nil { // Only followers lag behind the journal, so this server is the leader.
		m.setHandler(untilRoleEnds(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
			w.Header().Set(HeaderRole, "leader")
			if r.Header.Get(headerForwarded) != "" && !followerCanServe(r) && !apitype.AsksModel(r.URL.Path) {
				w = &seqWriter{ResponseWriter: w, loop: l}
			}
			local.ServeHTTP(w, r)
		})))
		return
	}

	proxy := m.proxy(l)
	m.setHandler(untilRoleEnds(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		w.Header().Set(HeaderRole, "follower")
		needsState := strings.HasPrefix(r.URL.Path, "/v1/") && !apitype.AsksModel(r.URL.Path) // The leader checks inference keys.
		if staleFor := lag.staleness(time.Now()); staleFor > m.staleAfter() && needsState {
			unavailable(fmt.Sprintf("this follower has had no contact with the journal for %s, so its state and tokens may be stale: "+
				"try again, use another server, or check its connection to Redis",
				staleFor.Round(time.Second))).ServeHTTP(w, r)
			return
		}

		if followerCanServe(r) && !m.needsLeadersSite(r) {
			local.ServeHTTP(w, r)
			return
		}
		proxy.ServeHTTP(w, r)
	})))
}

// needsLeadersSite reports whether a request is about the site, and only the leader sees that. The site is the machine or
// Kubernetes cluster that runs the tasks.
func (m *Member) needsLeadersSite(r *http.Request) bool {
	if r.URL.Path == "/v1/rejected-pods" { // A machine has none, so ps and queue need no leader there.
		return m.OnlyLeaderWatchesSite
	}
	return strings.HasSuffix(r.URL.Path, "/logs") && (m.OnlyLeaderWatchesSite || m.remoteSite.Load())
}

// followerCanServe reports whether a follower can serve a request. Only the leader knows the live state of models,
// processes and external leases.
func followerCanServe(r *http.Request) bool {
	p := r.URL.Path
	if r.Method != http.MethodGet && r.Method != http.MethodHead || // a write
		apitype.OfModels(p) || strings.HasPrefix(p, "/v1/model-") || // inference, or the state of models
		p == "/v1/report" || // it includes the models' GPU hours
		strings.HasPrefix(p, "/v1/leases") ||
		p == "/auth/callback" { // it stores a sign-in link
		return false
	}
	// Of the remaining reads, only access to a task's processes, files or GPU use, and to secrets, needs the leader.
	return !strings.HasPrefix(p, "/v1/") || !slices.Contains([]string{"attach", "exec", "forward", "files", "use", "secrets"}, path.Base(p))
}

// seqWriter adds headerSeq to a response.
type seqWriter struct {
	http.ResponseWriter
	loop        *loop.Loop
	wroteHeader bool
}

// WriteHeader implements http.ResponseWriter.
func (s *seqWriter) WriteHeader(status int) {
	if !s.wroteHeader {
		s.wroteHeader = true
		s.Header().Set(headerSeq, strconv.FormatUint(s.loop.LastEvent(), 10))
	}
	s.ResponseWriter.WriteHeader(status)
}

func (s *seqWriter) Write(b []byte) (int, error) {
	if !s.wroteHeader {
		s.WriteHeader(http.StatusOK)
	}
	return s.ResponseWriter.Write(b)
}

// Unwrap lets http.ResponseController reach the connection.
func (s *seqWriter) Unwrap() http.ResponseWriter { return s.ResponseWriter }

// catchUpTimeout bounds how long a follower delays a forwarded response until it has replayed the write. That gives its
// clients read-your-writes consistency.
const catchUpTimeout = 2 * time.Second

// maxHops bounds how often a model request is forwarded, which happens again whenever its leader steps down.
const maxHops = 8

// proxy returns a handler that forwards requests to the leader.
func (m *Member) proxy(l *loop.Loop) http.Handler {
	transport := &http.Transport{
		DialContext:           leaderDialer(time.Second).DialContext,
		DialTLSContext:        m.dialTLS,
		ResponseHeaderTimeout: responseTimeout,
		MaxIdleConnsPerHost:   64,
		IdleConnTimeout:       time.Minute,
	}
	noTimeout := transport.Clone() // Cold starts of models and long polls need more time.
	noTimeout.ResponseHeaderTimeout = 0
	return http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		leader, hops := m.leaderURL.Load(), len(r.Header[headerForwarded])
		held := heldOf(r)
		switch {
		case hops > maxHops || hops > 0 && held == nil:
			unavailable("this server is no longer the leader: try again in a moment").ServeHTTP(w, r)
			return
		// Its sender took this server for the leader, so one of the two is out of date. The next poll settles that.
		case leader == nil || hops > 0 && time.Since(held.received) < 2*pollInterval:
			leaderless("there is no leader: try again in a moment").ServeHTTP(w, r)
			return
		}
		target, err := url.Parse(*leader)
		if err != nil {
			unavailable("the leader's address is invalid: set journal.advertise on the leader").ServeHTTP(w, r)
			return
		}
		if m.remoteSite.Load() && isLoopback(target.Hostname()) {
			unavailable(fmt.Sprintf("the leader is on another machine but advertises %s, which from here is this server: "+
				"set journal.advertise on the leader to an address that others can reach", target.Host)).ServeHTTP(w, r)
			return
		}
		if r.TLS != nil && len(r.TLS.PeerCertificates) > 0 && r.Header.Get("Authorization") == "" {
			// A client certificate cannot be forwarded, so redirect the client.
			location := url.URL{
				Scheme:   target.Scheme,
				Host:     target.Host,
				Path:     r.URL.Path,
				RawPath:  r.URL.RawPath,
				RawQuery: r.URL.RawQuery,
			}
			http.Redirect(w, r, location.String(), http.StatusTemporaryRedirect)
			return
		}

		var connected atomic.Bool
		r = r.WithContext(httptrace.WithClientTrace(r.Context(), &httptrace.ClientTrace{GotConn: func(httptrace.GotConnInfo) { connected.Store(true) }}))
		proxy := &httputil.ReverseProxy{
			FlushInterval: -1,
			Transport:     transport,
			ErrorLog:      slog.NewLogLogger(m.Log.Handler(), slog.LevelDebug),
			Rewrite: func(r *httputil.ProxyRequest) {
				r.SetURL(target)
				r.Out.Host = r.In.Host
				r.SetXForwarded()
				r.Out.Header.Add(headerForwarded, m.URL)
				if held != nil {
					r.Out.Header.Set(headerWaited, fmt.Sprint(time.Since(held.arrived).Milliseconds(), "ms"))
				}
			},
			ModifyResponse: func(r *http.Response) error {
				if seq, err := strconv.ParseUint(r.Header.Get(headerSeq), 10, 64); err == nil && l != nil {
					awaitSeq(r.Request.Context(), l, seq)
				}
				r.Header.Del(HeaderRole) // The follower has set its own.
				return nil
			},
			ErrorHandler: func(w http.ResponseWriter, r *http.Request, err error) {
				if !connected.Load() && hold(r) {
					m.leaderURL.CompareAndSwap(leader, nil) // Await the next poll: that server may return as a follower.
					return
				}
				unavailable(fmt.Sprintf("the leader does not respond (%s): the request may or may not have taken effect; retry with the same Idempotency-Key", err)).ServeHTTP(w, r)
			},
		}
		if apitype.AsksModel(r.URL.Path) || r.Method == http.MethodGet { // an inference request, or possibly a long poll
			proxy.Transport = noTimeout
		}
		if r.ContentLength > 0 {
			// The transport reads once more after the last byte. If the answer has begun by then, net/http has closed the body,
			// and that read's error would cut the answer.
			r.Body = io.NopCloser(io.LimitReader(r.Body, r.ContentLength))
		}
		proxy.ServeHTTP(w, r)
	})
}

func isLoopback(host string) bool {
	ip := net.ParseIP(host)
	return host == "localhost" || ip.IsLoopback() || ip.IsUnspecified()
}

// dialTLS connects to the leader. It trusts the system roots and the certificates in Config.CA, which it rereads
// each time because they may be rotated.
func (m *Member) dialTLS(ctx context.Context, network, addr string) (net.Conn, error) {
	config, err := client.TLS{CA: m.CA}.Config()
	if err != nil {
		return nil, err
	}
	return (&tls.Dialer{NetDialer: leaderDialer(dialTimeout), Config: config}).DialContext(ctx, network, addr)
}

// deadPeerTimeout ends the requests to a leader whose machine is gone. A change of leader does not, because a former
// leader finishes its streams.
const deadPeerTimeout = 10 * time.Second

func leaderDialer(timeout time.Duration) *net.Dialer {
	return &net.Dialer{
		Timeout:         timeout,
		KeepAliveConfig: net.KeepAliveConfig{Enable: true, Idle: deadPeerTimeout / 2, Interval: deadPeerTimeout / 10, Count: 5},
		Control:         limitRetransmissions,
	}
}

// dialTimeout bounds the TLS connection to the leader.
const dialTimeout = 3 * time.Second

// responseTimeout bounds the leader's response to a write.
const responseTimeout = 30 * time.Second

// awaitSeq waits up to catchUpTimeout until the follower has replayed the journal record seq.
func awaitSeq(ctx context.Context, l *loop.Loop, seq uint64) {
	waitCtx, cancel := context.WithTimeout(ctx, catchUpTimeout)
	defer cancel()
	_ = l.Await(waitCtx, func(loop.Event) (bool, error) { return l.LastEvent() >= seq, nil }) // The response is sent anyway.
}

// unavailable responds with 503 and Retry-After to everything except /healthz.
func unavailable(detail string) http.Handler {
	return http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		if r.URL.Path == "/healthz" {
			fmt.Fprintln(w, "ok")
			return
		}
		w.Header().Set("Content-Type", "application/problem+json")
		w.Header().Set("Retry-After", "1")
		w.WriteHeader(http.StatusServiceUnavailable)
		problem := apitype.Problem{
			Title:  http.StatusText(http.StatusServiceUnavailable),
			Status: http.StatusServiceUnavailable,
			Code:   string(work.CodeUnavailable),
			Detail: detail,
			Retry:  1,
		}
		var body any = problem
		if apitype.OfModels(r.URL.Path) {
			body = openai.ProblemFor(r, problem)
		}
		_ = json.NewEncoder(w).Encode(body) // The client may have disconnected.
	})
}
