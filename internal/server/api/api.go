// Package api is the HTTP API: it asks the host, shows the engine's view of the
// state, and says no in one shape (RFC 9457) and in the engine's own words.
//
// A call that changes something costs one commit of the host, shared with others.
// A list of tasks costs a sort of all that are kept, whatever its page; GPUs and
// hosts cost their page, pools and tenants a walk over all GPUs or tasks. A wait
// and an event stream are woken by every fact, so facts cost the number of those.
package api

import (
	"context"
	"crypto/x509"
	"encoding/json"
	"log/slog"
	"net/http"
	"reflect"
	"sync"
	"time"

	"github.com/danielgtaylor/huma/v2"
	"github.com/danielgtaylor/huma/v2/adapters/humago"

	"github.com/gpupool/gpupool/client/apitype"
	"github.com/gpupool/gpupool/internal/core/work"
	"github.com/gpupool/gpupool/internal/secrets"
	"github.com/gpupool/gpupool/internal/server/audit"
	"github.com/gpupool/gpupool/internal/server/auth"
	"github.com/gpupool/gpupool/internal/server/loop"
	"github.com/gpupool/gpupool/internal/server/serving"
	"github.com/gpupool/gpupool/internal/site/runner"
)

// Config wires the API. A function or an interface must be set, unless its comment says what nil means.
type Config struct {
	Host        *loop.Host
	Logs        runner.LogReader
	Reach       runner.Reacher
	Metrics     http.Handler // serves /metrics
	Scrapes     Scrapes      // who may read it without a token; "" = nobody
	Proxied     bool         // a reverse proxy on this machine may forward requests
	DefaultPool string       // of submissions that name none; "" = the first pool
	Version     string
	URL         string   // of the page, for links that sign in
	Hardware    string   // a remark for whoami, such as that the GPUs are fake
	CORSOrigins []string // origins whose pages may call the model API
	Log         *slog.Logger

	MetricsToken string // HashToken of one that is for /metrics alone; "" = none

	Admin       AdminFile
	OIDC        Verifier                                       // who checks tokens of an OIDC issuer; nil: nobody
	Certificate func(*x509.Certificate) (auth.Identity, error) // whose a verified client certificate is; nil: nobody's
	Limits      Limits
	Audit       *audit.Log                 // nil: none
	Secrets     secrets.Store              // values that tasks name
	UploadMiB   int64                      // largest folder that may be sent with a task
	Dirs        []string                   // working directories that tasks may name, and what is below them; empty: any
	Refuses     func(work.Container) error // why a task that asks for this may not run here
	Now         func() time.Time           // nil: time.Now

	Slurm      apitype.SlurmSite // only its aliases
	SharedHome bool              // tasks run on hosts that share their users and home directories

	PrivateQueue bool                   // users of this machine see only their own tenant's tasks
	DefaultImage bool                   // tasks that name no image run in a container too
	CheckWebhook func(url string) error // why a task may not have this webhook

	Models     *serving.Serving           // the endpoint for language models
	Room       func() error               // why there is no room for new tasks on the disk
	NoTask     func(tenant, shell string) // told of a shell that was kept for a submission that led to no task
	AsUsers    bool                       // tasks can run as users of this machine
	PerGPU     work.Request               // the CPU and memory for each GPU of a task that names none
	NewTenants float64                    // GPUs that a tenant may hold which is made for such a user; 0 = no limit
}

// Verifier checks tokens that someone else has made.
type Verifier interface {
	// Verify says whose a token is. An error is for whoever showed it; auth.IsUnavailable
	// tells one that says nothing of the token.
	Verify(ctx context.Context, token string) (auth.Identity, error)
}

const (
	heartbeat    = 15 * time.Second // between signs of life on a quiet event stream
	writeTimeout = time.Hour        // of one write to a client: a person with a pager reads it
	answerWithin = 2 * time.Minute  // a whole answer that is no stream, longest wait and all
	bodyWithin   = 30 * time.Second // of reading a body
	maxBody      = 1 << 20          // bytes
)

// server is the core that the handlers of all resources share.
type server struct {
	cfg    Config
	host   *loop.Host
	log    *slog.Logger
	api    huma.API
	limits *limits

	// tenantMu is held while a tenant or its tokens are read, changed and written back, so that no
	// concurrent change is lost.
	tenantMu sync.Mutex
}

// New makes the handler of the API. It serves /v1, /openapi.json, /openapi.yaml,
// /metrics and /healthz. Event streams and waits end when the host does.
func New(cfg Config) http.Handler {
	mux := http.NewServeMux()
	s := &server{cfg: cfg, host: cfg.Host, log: cfg.Log, api: humago.New(mux, document()), limits: newLimits(cfg.Limits)}
	authn := &authenticator{server: s, sessions: sessions{all: map[string]session{}}, crossOrigin: http.NewCrossOriginProtection()}
	submit, pools, tokens := &submitter{s}, &poolAPI{s}, &tokenAPI{s, authn}
	authn.sessionRoutes()
	authn.signInRoutes(mux)
	(&taskAPI{submit}).routes()
	(&streamAPI{server: s, authn: authn}).routes()
	(&leaseAPI{submit}).routes()
	(&bookingAPI{submit}).routes()
	(&tenantAPI{s}).routes()
	(&auditAPI{s}).routes()
	(&eventAPI{s, authn}).routes()
	(&modelAPI{s, authn}).routes(mux)
	pools.routes()
	tokens.routes()
	aliasRoutes(s, pools, tokens)
	completeSchemas(s.api.OpenAPI())
	s.serveStatic(mux, "/openapi.json", "application/openapi+json", func() ([]byte, error) { return json.Marshal(s.api.OpenAPI()) })
	s.serveStatic(mux, "/openapi.yaml", "application/openapi+yaml", s.api.OpenAPI().YAML)
	s.serveStatic(mux, "/healthz", "text/plain; charset=utf-8", func() ([]byte, error) { return []byte("ok\n"), nil })
	mux.Handle("GET /metrics", authn.guardMetrics(cfg.Metrics))
	return s.recordRequests(authn.authenticate(compress(route(mux))))
}

// serveStatic serves bytes that never change. They are written when they are first asked for: the OpenAPI document takes a
// while, and most servers are never asked for it.
func (s *server) serveStatic(mux *http.ServeMux, path, contentType string, write func() ([]byte, error)) {
	once := sync.OnceValues(write)
	mux.HandleFunc("GET "+path, func(w http.ResponseWriter, _ *http.Request) {
		b, err := once()
		if err != nil {
			s.log.Error("cannot write a document", "path", path, "err", err)
			writeRefusal(w, err)
			return
		}
		w.Header().Set("Content-Type", contentType)
		_, _ = w.Write(b) // a client that left is no fault
	})
}

// document is the OpenAPI document before its operations. Huma's own pages are
// off: its documentation loads from elsewhere, and its schemas are in the document.
func document() huma.Config {
	schemas := huma.NewMapRegistry("#/components/schemas/", huma.DefaultSchemaNamer)
	schemas.RegisterTypeAlias(reflect.TypeFor[huma.ErrorModel](), reflect.TypeFor[apitype.Problem]())
	format := huma.Format{Marshal: huma.DefaultJSONFormat.Marshal, Unmarshal: readJSON}
	return huma.Config{
		OpenAPI: &huma.OpenAPI{
			OpenAPI: "3.1.0",
			Info: &huma.Info{Title: "gpupool", Version: "1", Description: "The API of gpupool, a GPU scheduler and model gateway. Every request is authenticated with a gpupool token, an OIDC " +
				"token or a client certificate. Permissions follow the caller's role: a viewer reads, a tenant submits and manages its " +
				"own tasks, an operator manages all tenants' tasks and the pools, and an admin also manages tenants and tokens. A tenant " +
				"sees only its own resources. Errors are RFC 9457 problem details with a machine-readable code: 422 if a request " +
				"violates this schema, 409 if it contradicts itself or the current state. Lists are paginated: pass next as after."},
			Components: &huma.Components{
				Schemas:         schemas,
				SecuritySchemes: map[string]*huma.SecurityScheme{"token": {Type: "http", Scheme: "bearer"}},
			},
			Security: []map[string][]string{{"token": {}}},
		},
		Formats:                      map[string]huma.Format{"application/json": format, "json": format},
		DefaultFormat:                "application/json",
		RejectUnknownQueryParameters: true,
		Transformers:                 []huma.Transformer{humaProblem},
	}
}

func (s *server) now() time.Time {
	if s.cfg.Now != nil {
		return s.cfg.Now()
	}
	return time.Now()
}
