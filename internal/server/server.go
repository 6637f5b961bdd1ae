// Package server assembles a gpupool server from the event loop, API, web UI, authentication and metrics. Its
// subpackages do the work, and this package starts and stops them in order.
package server

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"log/slog"
	"net"
	"net/http"
	"os"
	"path/filepath"
	"sync/atomic"
	"syscall"
	"time"

	"github.com/gpupool/gpupool/internal/core/work"
	"github.com/gpupool/gpupool/internal/journal"
	"github.com/gpupool/gpupool/internal/server/access"
	"github.com/gpupool/gpupool/internal/server/api"
	"github.com/gpupool/gpupool/internal/server/audit"
	"github.com/gpupool/gpupool/internal/server/cluster"
	"github.com/gpupool/gpupool/internal/server/config"
	"github.com/gpupool/gpupool/internal/server/datadir"
	"github.com/gpupool/gpupool/internal/server/lifecycle"
	"github.com/gpupool/gpupool/internal/server/loop"
	"github.com/gpupool/gpupool/internal/server/metrics"
	"github.com/gpupool/gpupool/internal/server/modelhistory"
	"github.com/gpupool/gpupool/internal/server/notify"
	"github.com/gpupool/gpupool/internal/server/serving"
	"github.com/gpupool/gpupool/internal/server/tracing"
	"github.com/gpupool/gpupool/internal/server/web"
	"github.com/gpupool/gpupool/internal/site"
	"github.com/gpupool/gpupool/internal/site/driver"
)

// Options configure a Server.
type Options struct {
	Config  config.Config
	Version string
	Log     *slog.Logger
	Ready   func(url string) // called once the API accepts requests
	Worker  []string         // the command of a model worker
}

// Site is the machine or Kubernetes cluster whose GPUs the server schedules.
type Site struct {
	site.Site
	Name     string       // the driver name that its hosts report
	Hardware string       // describes its GPUs to users
	Adopts   site.Adopter // queues external workloads; optional
	Take     func() error // loads the site's state before this server leads; optional
	OneLead  bool         // see cluster.Config
	WorkDirs string       // holds the working directories of tasks that run as other users
}

// Server is a gpupool server. Create it with Listen, then call Serve.
type Server struct {
	o        Options
	listener net.Listener
	here     net.Listener // for local users; may be nil
	socket   string       // the path of unixListener
	taken    bool         // another program had the configured port at start-up
	access   *access.Access
	requests *audit.Log // the model request log
	metrics  *metrics.Metrics
	scrapes  string
	traces   *tracing.Tracer    // nil if tracing is disabled
	tasks    *lifecycle.Tracker // shared by metrics and traces
	facts    *loop.Follower     // delivers commits to metrics, tasks and others
	forgot   forgetWatcher

	site    Site
	loop    loop.Config
	tenants atomic.Pointer[[]work.Tenant]   // of the configuration file, once it has been reloaded
	serving atomic.Pointer[serving.Serving] // the model gateway of the current loop
	told    *os.File                        // held open while local clients should use this server
}

// Listen opens the server's sockets and credentials. Call it before changing anything on the machine. The data
// directory must exist and its journal must be open, because the journal's lock excludes other servers.
func Listen(ctx context.Context, o Options) (*Server, error) {
	s := &Server{o: o}
	if err := s.open(ctx); err != nil {
		s.Close()
		return nil, err
	}
	return s, nil
}

func (s *Server) open(ctx context.Context) (err error) {
	c := s.o.Config
	s.listenHere(ctx)
	if err := s.listen(ctx); err != nil {
		return err
	}
	if s.access, err = access.Open(c, s.o.Log); err != nil {
		return err
	}
	if err := s.access.MayServe(s.listener.Addr()); err != nil {
		return err
	}
	if s.scrapes, err = datadir.Token(filepath.Join(c.Server.Data, datadir.MetricsToken), "metrics", api.NewMetricsToken); err != nil {
		return err
	}
	if s.requests, err = modelhistory.OpenLog(c.Server.Data, s.o.Log); err != nil {
		return err
	}
	s.tasks = lifecycle.NewTracker()
	s.metrics = metrics.New(metricsOptions(c, s.o.Version), s.tasks)
	s.facts = loop.NewFollower(s.metrics, s.tasks, s.access.Shells, &s.forgot)
	id, err := datadir.Installation(c.Server.Data)
	if err != nil {
		return err
	}
	if s.traces, err = tracing.Open(c.Tracing, s.tasks, id, s.o.Version, s.o.Log); err == nil && s.traces != nil {
		s.metrics.Traces(s.traces.Dropped)
	}
	return err
}

// listen binds the API's address. Any user can take that port while the server is down. If the Unix socket is
// available to all users, the server therefore falls back to a free port, and retries its own later.
func (s *Server) listen(ctx context.Context) (err error) {
	addr := s.o.Config.Server.Listen
	s.listener, err = new(net.ListenConfig).Listen(ctx, "tcp", addr)
	s.taken = errors.Is(err, syscall.EADDRINUSE)
	switch {
	case s.taken && s.here != nil && filepath.Dir(s.socket) != filepath.Clean(s.o.Config.Server.Data):
		host, port, _ := net.SplitHostPort(addr)
		s.o.Log.Error("another program is using the API's port; serving on another port until it is free",
			"address", addr, "socket", s.socket, "who", "ss -ltnp 'sport = :"+port+"'")
		s.listener, err = new(net.ListenConfig).Listen(ctx, "tcp", net.JoinHostPort(host, "0"))
		return err
	case s.taken:
		return fmt.Errorf("%s is in use by another program: stop that, or give another address with --listen (port 0 takes a free one)", addr)
	case err != nil:
		return fmt.Errorf("cannot listen on %s: %w; expected an address such as 127.0.0.1:8470", addr, err)
	}
	return nil
}

// retake also serves on the configured port as soon as that is free.
func (s *Server) retake(ctx context.Context, srv *http.Server, every time.Duration) {
	for {
		select {
		case <-time.After(every):
		case <-ctx.Done():
			return
		}
		if l, err := new(net.ListenConfig).Listen(ctx, "tcp", s.o.Config.Server.Listen); err == nil {
			s.o.Log.Info("the API is back on its configured port", "address", l.Addr().String())
			s.access.Serve(srv, l) //nolint:errcheck // it is closed at the end
			return
		}
	}
}

// listenHere opens the Unix socket for local users, without which they need a token. Servers that share a data
// directory get numbered sockets.
func (s *Server) listenHere(ctx context.Context) {
	first := s.o.Config.Server.Socket
	if first == "" {
		return
	}
	var err error
	s.socket = first
	for n := 2; ; n++ {
		if s.here, err = access.ListenHere(ctx, s.socket); !errors.Is(err, access.ErrTaken) || !s.o.Config.Journal.Shared() {
			break
		}
		s.socket = fmt.Sprintf("%s.%d", first, n)
	}
	if err != nil {
		s.socket = ""
		s.o.Log.Warn("cannot listen on the Unix socket: local users need a token", "err", err)
	}
}

// traceFlush bounds the shutdown if the trace collector does not respond.
const traceFlush = 2 * time.Second

// scraped returns a handler whose metrics include all commits up to the scrape.
func (s *Server) scraped() http.Handler {
	h := s.metrics.Handler()
	return http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		s.facts.Drain()
		if now := s.serving.Load(); now != nil {
			s.metrics.Models(now.Statuses())
			s.metrics.ModelGPUs(now.History.Sample())
		}
		h.ServeHTTP(w, r)
	})
}

// Measured wraps a driver to record the latency and errors of its calls.
func (s *Server) Measured(name string, d driver.Driver) driver.Driver {
	return s.metrics.Driver(name, d)
}

// Close flushes traces and logs, and closes the listeners.
func (s *Server) Close() {
	if s.traces != nil {
		ctx, cancel := context.WithTimeout(context.Background(), traceFlush)
		defer cancel()
		s.facts.Drain()
		s.traces.Close(ctx)
	}
	if s.requests != nil {
		s.requests.Close() //nolint:errcheck // Failed writes have been logged.
	}
	if s.access != nil {
		s.access.Close()
	}
	for _, l := range []net.Listener{s.listener, s.here} {
		if l != nil {
			l.Close() //nolint:errcheck // the HTTP server has closed it already
		}
	}
}

// Serve runs the server until ctx ends. With a shared journal, it joins a high-availability cluster.
func (s *Server) Serve(ctx context.Context, j journal.Journal, at Site) error {
	c := s.o.Config
	s.site = at
	s.loop = loop.Config{
		Engine: EngineConfig(c), Journal: j, Sites: map[string]site.Site{at.Name: at.Site}, Watch: s.facts, Log: s.o.Log, ScaleOut: scaleOut(c.Queue.ScaleOut),
		Pools: c.WorkPools(),
	}
	if s.traces != nil {
		s.loop.Trace = s.traces.Traceparent
	}
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	if err := s.access.Share(j); err != nil {
		return err
	}
	go s.facts.Run(ctx)
	go s.access.Run(ctx)
	shared, is := j.(journal.Shared)
	if !is {
		return s.alone(ctx)
	}
	m := cluster.New(cluster.Config{
		Journal: shared, URL: cmp.Or(c.Journal.Advertise, s.where().URL), CA: c.Server.TLS.Cert, Lease: time.Duration(c.Journal.Lease), Log: s.o.Log,
		Open: s.state, Fetch: s.access.TakeOver, Take: s.take, Begin: s.lead, Handler: s.handler, Role: s.metrics.Role, OneLead: at.OneLead,
	})
	return s.answer(ctx, s.access.ByToken(m), m.URL, m.Alive, m.Run)
}

// alone runs the event loop and the API without high availability, until ctx ends or either fails.
func (s *Server) alone(ctx context.Context) error {
	h, err := s.state(ctx)
	if err != nil {
		return err
	}
	if err := s.take(h); err != nil {
		return err
	}
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	ctx, ended := h.Start(ctx)
	if err = s.lead(ctx, h); err == nil {
		err = s.answer(ctx, s.handler(h), s.where().URL, h.Ping, func(ctx context.Context) error {
			<-ctx.Done()
			return nil
		})
	}
	cancel()
	err = errors.Join(err, <-ended)
	if _, n := h.Counts(); n > 0 {
		s.o.Log.Info("tasks keep running without the server; the next start reattaches to them", "tasks", n)
	}
	return err
}

// shutdownWait is the grace period for requests in flight.
const shutdownWait = 5 * time.Second

// portAgain is the interval between attempts to bind a port that is in use.
const portAgain = 10 * time.Second

// answer serves HTTP until run returns. If the HTTP server fails, run's context is cancelled.
func (s *Server) answer(ctx context.Context, h http.Handler, url string, alive, run func(context.Context) error) error {
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	srv := newHTTPServer(ctx, withLiveness(h, alive), s.o.Log)
	srv.ConnContext, srv.ConnState = s.access.Know, s.access.Left
	if s.here != nil {
		go srv.Serve(s.here) //nolint:errcheck // it is closed at the end
	}
	if s.taken {
		go s.retake(ctx, srv, portAgain)
	}
	go func() {
		defer cancel()
		if err := s.access.Serve(srv, s.listener); err != nil && !errors.Is(err, http.ErrServerClosed) {
			s.o.Log.Error("the API stopped", "err", err)
		}
	}()
	if x, _ := datadir.Find(s.o.Config.Server.Data); !x.Runs { // A follower publishes its address if no other server of this directory runs.
		s.tell()
	}
	s.o.Ready(url)
	stopping := notify.Serving(ctx, alive, url, s.o.Log)
	err := run(ctx)
	s.told.Close() //nolint:errcheck // nothing is left to write
	stopping()
	bound, done := context.WithTimeout(context.WithoutCancel(ctx), shutdownWait)
	defer done()
	if e := srv.Shutdown(bound); e != nil {
		srv.Close() //nolint:errcheck // nothing is left to do about it
	}
	if models := s.serving.Load(); models != nil {
		models.Close()
	}
	return err
}

// where returns the connection details for local clients.
func (s *Server) where() datadir.Server {
	info := s.access.Where(s.listener.Addr())
	info.Socket = s.socket
	return info
}

// handler returns the API and web UI for a loop.
func (s *Server) handler(h *loop.Host) http.Handler {
	c := s.o.Config
	handler := web.New(api.New(s.access.Into(api.Config{
		Host: h, Logs: s.site, Reach: s.site, Refuses: s.site.Refuses, DefaultPool: c.WorkPools()[0].Name,
		Version: s.o.Version, URL: s.where().URL, Hardware: s.site.Hardware, Log: s.o.Log, CORSOrigins: c.Server.CORSOrigins,
		SharedHome: c.Kubernetes.Serve && c.Kubernetes.SharedHome, Slurm: c.Slurm.Site(),
		PerGPU: work.Request{CPUMilli: int64(c.Allocation.CPUs * 1000), MemMiB: int64(c.Allocation.Memory)},
		Models: s.modelsOf(h),
		Room:   roomFor(c.Server.Data, access.Secrets(c), s.taskFiles(h), s.o.Log),
		NoTask: func(tenant, shell string) {
			s.facts.Drain()
			s.access.Shells.Refused(tenant, shell)
		},
		Metrics: s.scraped(), Scrapes: api.Scrapes(c.Metrics.Open), Proxied: c.Server.Insecure, MetricsToken: api.HashToken(s.scrapes),
	})))
	if s.traces != nil {
		handler = s.traces.Handler(handler)
	}
	return handler
}
