// Package api implements the HTTP API. Handlers apply events to the event loop and read state through its queries.
// Errors are RFC 9457 problem details.
//
// A mutating request costs one journal commit, which it shares with concurrent requests. Lists of tasks, GPUs and
// hosts use cursors, while lists of pools and tenants scan all GPUs or tasks. Every commit wakes all long polls
// and event streams.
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
	"github.com/gpupool/gpupool/internal/server/keyuse"
	"github.com/gpupool/gpupool/internal/server/loop"
	"github.com/gpupool/gpupool/internal/server/owners"
	"github.com/gpupool/gpupool/internal/server/retention"
	"github.com/gpupool/gpupool/internal/server/serving"
	"github.com/gpupool/gpupool/internal/site/accounts"
	"github.com/gpupool/gpupool/internal/site/runner"
)

// Config holds the API's dependencies. Functions and interfaces are required unless they are marked as optional.
type Config struct {
	Loop         *loop.Loop
	Logs         runner.LogReader
	TaskIO       runner.TaskAccess // input, exec, signals and ports of running tasks
	Metrics      http.Handler      // serves /metrics
	ScrapePolicy ScrapePolicy      // unauthenticated access to /metrics; empty allows none
	Proxied      bool              // a reverse proxy on this machine may forward requests
	DefaultPool  string            // for submissions without a pool; empty means the first pool
	Version      string
	URL          string   // of the web UI, for sign-in links
	Hardware     string   // a remark for whoami, such as that the GPUs are fake
	CORSOrigins  []string // origins whose pages may call the model API
	Log          *slog.Logger

	// IsLocalScraper decides which programs of this machine need no token under ScrapesLoopback; optional.
	IsLocalScraper func(r *http.Request, ownsTenant func(owner string) bool) bool

	MetricsToken string // hash of the token that can only read /metrics; optional

	Admin           AdminFile
	OIDC            Verifier                                       // optional
	Certificate     func(*x509.Certificate) (auth.Identity, error) // identifies a verified client certificate; optional
	Limits          Limits
	Audit           *audit.Log    // optional
	KeyUse          *keyuse.Store // optional; by default, uses are kept in memory
	Secrets         secrets.Store
	UploadMiB       int64                      // size limit of an uploaded working directory
	AllowedWorkDirs []string                   // allowed roots of working directories; empty allows any
	CheckContainer  func(work.Container) error // rejects container options that the runner does not allow
	Accounts        *accounts.Policy           // optional
	RunsAsServer    func(runner.ID) bool       // optional; reports whether a running process has the server's user
	CheckVolumes    func(*work.Spec) error     // optional; rejects volumes that the task's account cannot reach
	Now             func() time.Time           // optional; defaults to time.Now

	Slurm      apitype.SlurmSite // only the alias fields are set; slurmSite fills in the rest
	SharedHome bool              // tasks run on hosts that share their users and home directories
	RunTenants []string          // on Kubernetes, the tenants that may start pods in gpupool's namespace

	PrivateQueue    bool                   // users of this machine see only their own tenant's tasks
	HasDefaultImage bool                   // tasks that name no image run in a container too
	CheckWebhook    func(url string) error // rejects webhook URLs that are not allowed

	Models          *serving.Serving           // the model gateway
	Files           *retention.Files           // of tasks
	CheckDisk       func(isAdmin bool) error   // fails while the data directory's disk is nearly full
	ReleaseShell    func(tenant, shell string) // releases the stored environment of a rejected submission
	Owners          *owners.Binder             // optional; by default, a tenant is bound only by its user's first request
	CanRunAsUsers   bool                       // tasks can run as users of this machine
	PerGPU          work.Request               // default CPU and memory per GPU
	RefusedTeams    func() map[string]error    // the same for teams, by a name such as team/vision, and by the member that was the cause
	RefusedTenants  func() map[string]error    // the bad entries of the configuration file, by name; optional
	UserTenantLimit float64                    // GPU limit of tenants created for local users; 0 is unlimited

	// RefreshGroups looks up the Unix groups of a tenant's user again. RequireGroups also fails if they have never been
	// known. Both are optional.
	RefreshGroups func(ctx context.Context, tenant string)
	RequireGroups func(ctx context.Context, tenant string) error
}

// Verifier checks tokens from an external issuer.
type Verifier interface {
	// Verify returns the token's identity. Its errors are shown to the client. If the issuer cannot be reached,
	// the error satisfies auth.IsUnavailable.
	Verify(ctx context.Context, token string) (auth.Identity, error)
}

const (
	heartbeatInterval = 15 * time.Second // keepalive interval of event streams
	writeTimeout      = time.Hour        // per write to a stream; long, because the reader may be a pager
	responseTimeout   = 2 * time.Minute  // for a response that is not a stream, including long polls
)

// server is the core that the handlers of all resources share.
type server struct {
	Config
	api    huma.API
	limits *limiter

	// tenantMu is held while a tenant or its tokens are read, changed and written back, so that no
	// concurrent change is lost.
	tenantMu sync.Mutex
	// changeMu is held while a task or a pool is changed. A change that expects certain values has it alone.
	changeMu sync.RWMutex
	answers  answers
}

// New returns the API's handler. It serves /v1, /openapi.json, /openapi.yaml, /metrics, /healthz and /health. Event
// streams and long polls end when the event loop stops.
func New(cfg Config) http.Handler {
	if cfg.KeyUse == nil {
		cfg.KeyUse = keyuse.Open("", cfg.Log)
	}
	if cfg.Owners == nil {
		cfg.Owners = &owners.Binder{Accounts: cfg.Accounts, Secrets: cfg.Secrets, UserLimitGPUs: cfg.UserTenantLimit}
	}
	if cfg.RefreshGroups == nil {
		cfg.RefreshGroups = func(context.Context, string) {}
	}
	if cfg.RequireGroups == nil {
		cfg.RequireGroups = func(context.Context, string) error { return nil }
	}
	mux := http.NewServeMux()
	s := &server{Config: cfg, api: humago.New(mux, humaConfig()), limits: newLimiter(cfg.Limits)}
	authn := &authenticator{server: s, sessions: sessions{byHash: map[string]session{}}, crossOrigin: http.NewCrossOriginProtection()}
	submit := &submitter{s}
	models := &modelAPI{authn}
	authn.sessionRoutes()
	authn.signInRoutes(mux)
	(&taskAPI{submit}).routes()
	(&streamAPI{authenticator: authn}).routes()
	(&leaseAPI{submit}).routes()
	(&bookingAPI{submit}).routes()
	(&tenantAPI{authn}).routes()
	(&auditAPI{s}).routes()
	(&eventAPI{authn}).routes()
	models.routes(mux)
	(&poolAPI{s, models}).routes()
	(&tokenAPI{authn}).routes()
	completeSchemas(s.api.OpenAPI())
	s.serveStatic(mux, "/openapi.json", "application/openapi+json", func() ([]byte, error) { return json.Marshal(s.api.OpenAPI()) })
	s.serveStatic(mux, "/openapi.yaml", "application/openapi+yaml", s.api.OpenAPI().YAML)
	s.serveStatic(mux, "/healthz", "text/plain; charset=utf-8", func() ([]byte, error) { return []byte("ok\n"), nil })
	s.serveStatic(mux, "/health", "text/plain; charset=utf-8", func() ([]byte, error) { return []byte("OK"), nil }) // as in llama-swap
	mux.Handle("GET /metrics", authn.authorizeMetrics(cfg.Metrics))
	return s.recordRequests(authn.authenticate(compress(route(mux))))
}

// serveStatic serves constant content. It is generated on the first request, because the OpenAPI document is slow
// to build and rarely needed.
func (s *server) serveStatic(mux *http.ServeMux, path, contentType string, generate func() ([]byte, error)) {
	content := sync.OnceValues(generate)
	mux.HandleFunc("GET "+path, func(w http.ResponseWriter, _ *http.Request) {
		b, err := content()
		if err != nil {
			s.Log.Error("cannot write a document", "path", path, "err", err)
			writeError(w, err)
			return
		}
		w.Header().Set("Content-Type", contentType)
		_, _ = w.Write(b) // The client may have disconnected.
	})
}

// humaConfig returns huma's configuration, with an OpenAPI document that has no operations yet. Huma's documentation
// page is disabled, because it loads third-party scripts.
func humaConfig() huma.Config {
	schemas := huma.NewMapRegistry("#/components/schemas/", huma.DefaultSchemaNamer)
	schemas.RegisterTypeAlias(reflect.TypeFor[huma.ErrorModel](), reflect.TypeFor[apitype.Problem]())
	format := huma.Format{Marshal: huma.DefaultJSONFormat.Marshal, Unmarshal: readJSON}
	return huma.Config{
		OpenAPI: &huma.OpenAPI{
			OpenAPI: "3.1.0",
			Info: &huma.Info{
				Title:   "gpupool",
				Version: "1",
				Description: "The API of gpupool, a GPU scheduler and model gateway. Every request is authenticated with a gpupool token, an OIDC " +
					"token or a client certificate. Permissions follow the caller's role: a viewer reads, a tenant submits and manages its " +
					"own tasks, an operator manages all tenants' tasks and the pools, and an admin also manages tenants and tokens. A tenant " +
					"sees only its own resources. Errors are RFC 9457 problem details with a machine-readable code: 422 if a request " +
					"violates this schema, 409 if it contradicts itself or the current state. Lists are paginated: pass next as after, until a page has no next.",
			},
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
	if s.Now != nil {
		return s.Now()
	}
	return time.Now()
}
