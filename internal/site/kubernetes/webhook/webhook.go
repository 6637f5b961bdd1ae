// Package webhook is the mutating admission webhook that gates GPU pods in clusters without
// MutatingAdmissionPolicy (docs/adr/023-webhook.md). It manages its own certificates.
//
// Every replica serves it. Only an eviction's review needs API calls. A replica watches gpupool's ServiceAccount and all
// ResourceQuotas, and reads four more objects every few seconds.
package webhook

import (
	"context"
	"crypto/tls"
	"crypto/x509"
	"errors"
	"fmt"
	"log/slog"
	"net"
	"net/http"
	"strconv"
	"sync"
	"sync/atomic"
	"time"

	corev1 "k8s.io/api/core/v1"
	apierrors "k8s.io/apimachinery/pkg/api/errors"
	"k8s.io/apimachinery/pkg/fields"
	"k8s.io/client-go/rest"
	"k8s.io/client-go/tools/cache"
	"k8s.io/client-go/util/retry"
)

// The names in deploy/kubernetes. The Service and the ServiceAccount have the same name.
const (
	namespace = "gpupool"
	name      = "gpupool"
	path      = "/mutate"
	jobsPath  = "/jobs"
	probePath = "/probe"
)

const (
	syncEvery = 3 * time.Second
	// timeout bounds a sync and a request. The API server waits at most 30 s for a webhook.
	timeout = 30 * time.Second
)

// Options configure a Server.
type Options struct {
	// Client is a client of the core API group.
	Client *rest.RESTClient
	// PodPort is the port behind gpupool's Service. It is empty for a server outside the cluster.
	PodPort string
	// Address is the host and port at which the API server reaches a server outside the cluster.
	// The default is a free port of the local address that routes to the API server.
	Address string
	Log     *slog.Logger
}

// Server serves the webhook and keeps it registered.
type Server struct {
	o           Options
	host        string // the name in its certificate
	url         string // at which the API server reaches it; "" for a server behind the Service
	http        *http.Server
	certificate atomic.Pointer[tls.Certificate]
	account     cache.Store // gpupool's ServiceAccount; see serviceAccountAnnotations
	watch       cache.Controller
	quotas      cache.SharedIndexInformer
	stop        context.CancelFunc
	running     sync.WaitGroup
	drainBegan  sync.Map // times by node; see awaitsJobs

	mu        sync.Mutex
	advertise bool // whether this replica writes its endpoint into the configuration
	signedBy  *x509.Certificate
	lastError string
}

// Start serves the webhook until Close. If the cluster does not have its configuration yet, Start
// logs that and keeps trying: an admission policy may be gating pods instead.
func Start(ctx context.Context, o Options) (*Server, error) {
	s := &Server{o: o, advertise: o.PodPort != ""}
	listener, err := s.listen(ctx)
	if err != nil {
		return nil, fmt.Errorf("cannot listen for the admission webhook: %w; set kubernetes.webhook to a free HOST:PORT of this machine", err)
	}
	mux := http.NewServeMux()
	mux.HandleFunc("POST "+path, s.handleReview)
	mux.HandleFunc("POST "+jobsPath, s.handle(s.reviewJob))
	mux.HandleFunc("POST "+probePath, s.handle(reviewProbe))
	s.http = &http.Server{
		Handler:      mux,
		ReadTimeout:  timeout,
		WriteTimeout: timeout,
		IdleTimeout:  4 * timeout,
		TLSConfig:    &tls.Config{MinVersion: tls.VersionTLS13, GetCertificate: s.getCertificate},
		ErrorLog:     slog.NewLogLogger(o.Log.Handler(), slog.LevelDebug),
	}
	s.account, s.watch = cache.NewInformerWithOptions(cache.InformerOptions{
		ListerWatcher: cache.NewListWatchFromClient(o.Client, "serviceaccounts", namespace,
			fields.OneTermEqualSelector("metadata.name", name)),
		ObjectType: &corev1.ServiceAccount{}, Handler: cache.ResourceEventHandlerFuncs{},
	})
	s.quotas = cache.NewSharedIndexInformer(cache.NewListWatchFromClient(o.Client, "resourcequotas", "", fields.Everything()),
		&corev1.ResourceQuota{}, 0, cache.Indexers{cache.NamespaceIndex: cache.MetaNamespaceIndexFunc})
	ctx, s.stop = context.WithCancel(ctx)
	s.sync(ctx)
	s.running.Go(func() { s.maintain(ctx) })
	s.running.Go(func() {
		if err := s.http.ServeTLS(listener, "", ""); !errors.Is(err, http.ErrServerClosed) {
			o.Log.Error("the admission webhook stopped", "err", err)
		}
	})
	return s, nil
}

// listen opens the webhook's port, and sets s.host and s.url.
func (s *Server) listen(ctx context.Context) (net.Listener, error) {
	if s.o.PodPort != "" {
		s.host = name + "." + namespace + ".svc"
		return new(net.ListenConfig).Listen(ctx, "tcp", ":"+s.o.PodPort)
	}
	address := s.o.Address
	if address == "" {
		address = net.JoinHostPort(localAddress(ctx, s.o.Client.Get().URL().Hostname()), "0")
	}
	listener, err := new(net.ListenConfig).Listen(ctx, "tcp", address)
	if err != nil {
		return nil, err
	}
	s.host, _, _ = net.SplitHostPort(address) // Listen has parsed it.
	port := listener.Addr().(*net.TCPAddr).Port
	s.url = "https://" + net.JoinHostPort(s.host, strconv.Itoa(port))
	return listener, nil
}

// localAddress returns the IP address that routes to a host, or loopback if there is no direct
// route. Connecting a UDP socket sends nothing.
func localAddress(ctx context.Context, host string) string {
	conn, err := new(net.Dialer).DialContext(ctx, "udp", net.JoinHostPort(host, "443"))
	if err != nil {
		return "127.0.0.1"
	}
	defer conn.Close()
	return conn.LocalAddr().(*net.UDPAddr).IP.String()
}

// BecomeLeader points the API server at this replica. Replicas outside the cluster have no Service in
// front of them, so only their leader receives reviews.
func (s *Server) BecomeLeader(ctx context.Context) {
	s.mu.Lock()
	s.advertise = true
	s.mu.Unlock()
	s.sync(ctx)
}

// StepDown leaves the API server's configuration to the next leader.
func (s *Server) StepDown() {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.advertise = s.o.PodPort != ""
}

// Close stops the server. The configuration stays, so that no GPU pod bypasses the queue meanwhile.
func (s *Server) Close() {
	s.stop()
	ctx, cancel := context.WithTimeout(context.Background(), time.Second)
	defer cancel()
	if s.http.Shutdown(ctx) != nil {
		s.http.Close() //nolint:errcheck // Nothing is left to do about it.
	}
	s.running.Wait()
	s.untrackTerminatingPods()
}

// maintain repeats the registration, which renews certificates and repairs what a reinstall reset.
func (s *Server) maintain(ctx context.Context) {
	tick := time.Tick(syncEvery)
	watching := false
	for {
		// Start the watch only once registration has produced a certificate. Before that the RBAC rules may be missing,
		// and the watch would fill the log.
		if !watching && s.certificate.Load() != nil {
			watching = true
			s.running.Go(func() { s.watch.RunWithContext(ctx) })
			s.running.Go(func() { s.quotas.RunWithContext(ctx) })
		}
		select {
		case <-ctx.Done():
			return
		case <-tick:
			s.sync(ctx)
		}
	}
}

// sync registers the webhook, and logs each distinct failure once.
func (s *Server) sync(ctx context.Context) {
	s.mu.Lock()
	defer s.mu.Unlock()
	bounded, cancel := context.WithTimeout(ctx, timeout)
	defer cancel()
	lostRace := func(err error) bool { return apierrors.IsConflict(err) || apierrors.IsAlreadyExists(err) }
	err := retry.OnError(retry.DefaultRetry, lostRace, func() error { return s.register(bounded, time.Now()) })
	switch {
	case ctx.Err() != nil: // A cancelled sync is not worth logging.
	case err == nil && s.lastError != "":
		s.lastError = ""
		s.o.Log.Info("the admission webhook is registered")
	case err != nil && err.Error() != s.lastError:
		s.lastError = err.Error()
		s.o.Log.Warn("cannot register the admission webhook: run gpupool doctor --kubernetes", "err", err)
	}
}

// getCertificate completes a handshake only once the ServiceAccount has been read, because its annotations list the
// cluster's MIG profiles. A pod admitted without them would get a whole GPU in place of a MIG instance.
func (s *Server) getCertificate(hello *tls.ClientHelloInfo) (*tls.Certificate, error) {
	certificate := s.certificate.Load()
	ctx, cancel := context.WithTimeout(hello.Context(), timeout)
	defer cancel()
	if certificate == nil || !cache.WaitForCacheSync(ctx.Done(), s.watch.HasSynced) {
		return nil, errors.New("the admission webhook is not registered yet")
	}
	return certificate, nil
}

// serviceAccountAnnotations returns the annotations of gpupool's ServiceAccount. The server publishes there what
// admission must know about the cluster, such as its MIG profiles (AnnotationMIGProfiles).
func (s *Server) serviceAccountAnnotations() map[string]string {
	item, _, _ := s.account.GetByKey(namespace + "/" + name) // An in-memory store cannot fail.
	if account, found := item.(*corev1.ServiceAccount); found {
		return account.Annotations
	}
	return nil
}
