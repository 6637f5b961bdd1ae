package openai_test

import (
	"context"
	"encoding/json"
	"fmt"
	"io"
	"log/slog"
	"net"
	"net/http"
	"net/http/httptest"
	"os"
	"strings"
	"sync"
	"syscall"
	"testing"
	"time"

	"github.com/gpupool/gpupool/client/apitype"
	"github.com/gpupool/gpupool/internal/core/work"
	"github.com/gpupool/gpupool/internal/models/endpoint"
	"github.com/gpupool/gpupool/internal/models/openai"
	"github.com/gpupool/gpupool/internal/models/resolve"
	"github.com/gpupool/gpupool/internal/models/resolve/resolvetest"
	"github.com/gpupool/gpupool/internal/models/schedule"
	"github.com/gpupool/gpupool/internal/models/worker"
	"github.com/gpupool/gpupool/internal/site/runner"
)

func TestMain(m *testing.M) {
	if len(os.Args) > 1 && os.Args[1] == worker.EnterCommand {
		os.Exit(worker.Enter())
	}
	if name := os.Getenv("TARGET_DOUBLE"); name != "" {
		targetDouble(name, os.Getenv("HOLD"))
	}
	if os.Getenv("ENGINE_DOUBLE") != "" {
		double()
		return
	}
	os.Exit(m.Run())
}

// world is an endpoint over a pool of some slices: the scheduler, the workers and the processes of engines are real.
type world struct {
	t    testing.TB
	pool *pool
	url  string
	dir  string
	stop func() // the endpoint; workers stay
	used chan openai.Usage

	limits  *openai.Limits
	gateway *openai.Gateway
}

func start(t testing.TB, n int, models ...resolve.Model) *world {
	w := &world{t: t, dir: t.TempDir(), pool: &pool{n: n, changed: make(chan struct{})}, used: make(chan openai.Usage, 10_000), limits: &openai.Limits{}}
	t.Cleanup(w.pool.end)
	w.serve(models...)
	return w
}

// RecordUsage implements openai.Recorder.
func (w *world) RecordUsage(u openai.Usage) { w.used <- u }

// serve starts an endpoint, as a starting server does.
func (w *world) serve(models ...resolve.Model) {
	log := slog.New(slog.DiscardHandler)
	if testing.Verbose() {
		log = slog.New(slog.NewTextHandler(w.t.Output(), &slog.HandlerOptions{Level: slog.LevelDebug}))
	}
	e := endpoint.New(endpoint.Options{Pool: w.pool, Programs: w.pool, Scheduler: schedule.New(schedule.Config{Autoscaled: true}), Log: log})
	ctx, cancel := context.WithCancel(context.Background())
	ended := make(chan struct{})
	go func() { defer close(ended); e.Run(ctx) }()
	e.ReplaceModels(resolvetest.Complete(models...))
	g := &openai.Gateway{Endpoint: e, Limits: w.limits, Recorder: w, Log: log, Dir: w.dir}
	w.gateway = g
	mux := http.NewServeMux()
	for _, pattern := range openai.Routes() {
		mux.HandleFunc(pattern, func(rw http.ResponseWriter, r *http.Request) { g.ServeInference(rw, r, callerOf(r)) })
	}
	mux.HandleFunc("/models/", func(rw http.ResponseWriter, r *http.Request) { g.ServeUpstream(rw, r, callerOf(r)) })
	srv := httptest.NewUnstartedServer(mux)
	srv.Config.BaseContext = func(net.Listener) context.Context { return ctx }
	srv.Config.ConnContext = openai.ConnContext
	srv.Start()
	w.url = srv.URL
	w.stop = sync.OnceFunc(func() { cancel(); <-ended; srv.Close() })
	w.t.Cleanup(w.stop)
}

func callerOf(r *http.Request) openai.Caller {
	tenant := strings.TrimPrefix(r.Header.Get("Authorization"), "Bearer ")
	return openai.Caller{Tenant: tenant, Key: r.Header.Get("X-Key"), Models: r.Header.Values("X-Key-For")}
}

// model defines a model that the mock engine serves.
func model(name string) resolve.Model {
	spec := apitype.ModelSpec{Name: name, Engine: "command", Command: []string{os.Args[0]}, Env: []string{"ENGINE_DOUBLE=" + name}}
	return resolve.Model{ModelSpec: spec, Launching: resolve.Launching{APIKey: "k"},
		Scheduling: resolve.Scheduling{Workers: resolve.Class{Request: work.Request{GPUs: 1}}}, TTFTLimit: time.Minute, ITLLimit: time.Second}
}

// ask makes a request, and returns the status and the body.
func (w *world) ask(path, body string) (int, string) {
	w.t.Helper()
	resp := w.open(w.t.Context(), path, body)
	defer resp.Body.Close()
	b, err := io.ReadAll(resp.Body)
	if err != nil {
		w.t.Errorf("%s: %v after %q", body, err, b)
	}
	return resp.StatusCode, string(b)
}

func (w *world) open(ctx context.Context, path, body string) *http.Response {
	w.t.Helper()
	req, err := http.NewRequestWithContext(ctx, http.MethodPost, w.url+path, strings.NewReader(body))
	if err != nil {
		w.t.Fatal(err)
	}
	req.Header.Set("Authorization", "Bearer ann")
	resp, err := http.DefaultClient.Do(req)
	if err != nil {
		w.t.Fatal(err)
	}
	return resp
}

// pool runs up to n workers.
type pool struct {
	n int

	mu      sync.Mutex
	all     []*task
	last    uint64 // number
	changed chan struct{}
}

// task is a worker that runs in this process. Its engines are child processes.
type task struct {
	endpoint.Task
	in    *io.PipeWriter
	leave chan os.Signal
	ended chan struct{}

	mu   sync.Mutex
	said []byte
	more chan struct{}
}

func (t *task) Write(b []byte) (int, error) {
	t.mu.Lock()
	defer t.mu.Unlock()
	t.said = append(t.said, b...)
	close(t.more)
	t.more = make(chan struct{})
	return len(b), nil
}

// update starts the queued workers that fit, and signals the change. The caller holds the lock.
func (p *pool) update() {
	runs := 0
	for _, t := range p.all {
		if runs++; runs <= p.n && !t.Running {
			t.Running = true
			in, out := io.Pipe()
			t.in = out
			go func() {
				worker.Run(worker.Options{FakeGPUs: true, HostMiB: 1 << 20, Grace: 10 * time.Second, Log: io.Discard}, worker.Signals{Preempted: t.leave}, in, t)
				in.Close() //nolint:errcheck // nobody writes any more
				close(t.ended)
				p.mu.Lock()
				defer p.mu.Unlock()
				for i, x := range p.all {
					if x == t {
						p.all = append(p.all[:i:i], p.all[i+1:]...)
					}
				}
				p.update()
			}()
		}
	}
	close(p.changed)
	p.changed = make(chan struct{})
}

func (p *pool) end() {
	p.mu.Lock()
	p.n = 0
	all := p.all
	p.mu.Unlock()
	for _, t := range all {
		if t.in != nil {
			t.in.Close() //nolint:errcheck // then it ends
			<-t.ended
		}
	}
}

func (p *pool) Tasks() (all []endpoint.Task, changed <-chan struct{}) {
	p.mu.Lock()
	defer p.mu.Unlock()
	for _, t := range p.all {
		all = append(all, t.Task)
	}
	return all, p.changed
}

func (p *pool) Submit(_ context.Context, c endpoint.Submission) error {
	p.mu.Lock()
	defer p.mu.Unlock()
	p.last++
	p.all = append(p.all, &task{Task: endpoint.Task{ID: runner.ID{Task: p.last}, Class: c.String(), Host: "here"}, leave: make(chan os.Signal, 1), ended: make(chan struct{}), more: make(chan struct{})})
	p.update()
	return nil
}

func (p *pool) ExpectedStart(work.TaskID) work.Time { return 0 }

func (p *pool) Cancel(_ context.Context, id work.TaskID, _ string) error {
	if t := p.find(runner.ID{Task: uint64(id)}); t != nil && t.in != nil {
		t.leave <- syscall.SIGTERM
	} else if t != nil {
		p.mu.Lock()
		defer p.mu.Unlock()
		for i, x := range p.all {
			if x == t {
				p.all = append(p.all[:i:i], p.all[i+1:]...)
			}
		}
		p.update()
	}
	return nil
}

func (p *pool) find(id runner.ID) *task {
	p.mu.Lock()
	defer p.mu.Unlock()
	for _, t := range p.all {
		if t.ID == id {
			return t
		}
	}
	return nil
}

func (p *pool) Dial(ctx context.Context, _ runner.ID, port int) (net.Conn, error) {
	return new(net.Dialer).DialContext(ctx, "tcp", fmt.Sprintf("127.0.0.1:%d", port))
}

// input is a worker's standard input, which Close leaves open.
type input struct{ io.Writer }

func (input) Close() error                { return nil }
func (input) BytesWritten() (int64, bool) { return 0, false }
func (input) End(context.Context) error   { return nil }

func (p *pool) Input(_ context.Context, id runner.ID) (runner.Input, error) {
	t := p.find(id)
	if t == nil {
		return nil, runner.ErrNotRunning
	}
	return input{t.in}, nil
}

func (p *pool) Logs(ctx context.Context, id runner.ID, o runner.LogOptions) (runner.Log, error) {
	t := p.find(id)
	if t == nil {
		return nil, runner.ErrNotRunning
	}
	return &output{ctx: ctx, t: t, at: o.From, follow: o.Follow}, nil
}

type output struct {
	ctx      context.Context // of the reader's life
	t        *task
	at, last int64
	follow   bool
}

func (o *output) Close() error                    { return nil }
func (o *output) LastReadPosition() (int64, bool) { return o.last, false }

func (o *output) Read(b []byte) (int, error) {
	for {
		o.t.mu.Lock()
		n, more := copy(b, o.t.said[o.at:]), o.t.more
		o.t.mu.Unlock()
		if n > 0 {
			o.last, o.at = o.at, o.at+int64(n)
			return n, nil
		}
		if !o.follow {
			return 0, io.EOF
		}
		select {
		case <-more:
		case <-o.ctx.Done():
			return 0, o.ctx.Err()
		case <-o.t.ended:
			return 0, io.EOF
		}
	}
}

// double is a mock engine. A request's "user" field selects a fault that real engines show only occasionally.
func double() {
	var mu sync.Mutex
	asked, busy := 0, 0
	http.HandleFunc("GET /health", func(http.ResponseWriter, *http.Request) {})
	http.HandleFunc("GET /v1/models", func(w http.ResponseWriter, _ *http.Request) { fmt.Fprint(w, `{"data":[{"id":"/its/own.name"}]}`) })
	http.HandleFunc("GET /metrics", func(w http.ResponseWriter, _ *http.Request) {
		fmt.Fprint(w, "# TYPE engine:requests_total counter\nengine:requests_total{model_name=\"its\"} 1\n")
		if os.Getenv("LONG_METRICS") != "" {
			fmt.Fprint(w, strings.Repeat("# a comment\n", 400_000))
		}
	})
	http.HandleFunc("/state", func(w http.ResponseWriter, _ *http.Request) {
		mu.Lock()
		defer mu.Unlock()
		fmt.Fprintf(w, `{"pid":%d,"port":%s,"busy":%d,"asked":%d}`, os.Getpid(), os.Getenv("PORT"), busy, asked)
	})
	http.HandleFunc("POST /v1/embeddings", func(w http.ResponseWriter, _ *http.Request) {
		fmt.Fprint(w, `{"object":"list","data":[{"embedding":[0.5]}],"model":"/its/own.name","usage":{"prompt_tokens":3}}`)
	})
	http.HandleFunc("POST /v1/chat/completions", func(w http.ResponseWriter, r *http.Request) {
		mu.Lock()
		asked++
		busy++
		mu.Unlock()
		defer func() { mu.Lock(); busy--; mu.Unlock() }()
		var q struct {
			Model, User string
			Stream      bool
			Most        int `json:"max_tokens"`
		}
		b, _ := io.ReadAll(r.Body)
		if json.Unmarshal(b, &q) != nil || q.Model != "/its/own.name" {
			http.Error(w, `{"error":{"message":"no such model: `+q.Model+`","type":"NotFoundError","code":404}}`, http.StatusNotFound)
			return
		}
		answer(w, r, q.User, q.Stream, max(q.Most, 3))
	})
	scriptedRoutes()
	switch os.Getenv("ENGINE_DOUBLE") {
	case "slots":
		slotRoutes()
	case "busy-slots":
		busySlotRoutes()
	}
	if err := http.ListenAndServe("127.0.0.1:"+os.Getenv("PORT"), nil); err != nil {
		panic(err)
	}
}

func answer(w http.ResponseWriter, r *http.Request, do string, stream bool, tokens int) {
	switch do {
	case "too long":
		w.WriteHeader(http.StatusBadRequest)
		fmt.Fprint(w, `{"object":"error","message":"This model's maximum context length is 10 tokens.","type":"BadRequestError","code":400}`)
		return
	case "close":
		w.Header().Set("Connection", "close")
	case "like vLLM":
		answerLikeVLLM(w, r, tokens, someWord)
		return
	case "stamped":
		answerLikeVLLM(w, r, tokens, timeStamp)
		return
	case "never":
		<-r.Context().Done()
		return
	case "die":
		os.Exit(3)
	case "die once":
		if os.Mkdir(os.Getenv("MARK"), 0o700) == nil { // the next finds it there
			os.Exit(3)
		}
	}
	const usage = `"usage":{"prompt_tokens":7,"completion_tokens":%d}`
	if !stream {
		fmt.Fprintf(w, `{"id":"x","object":"chat.completion","model":"/its/own.name","choices":[{"index":0,"message":{"role":"assistant","content":"%s"},"finish_reason":"stop"}],`+usage+`}`, strings.Repeat("la ", tokens), tokens)
		return
	}
	w.Header().Set("Content-Type", "text/event-stream")
	for i := range tokens {
		fmt.Fprintf(w, "data: {\"id\":\"x\",\"object\":\"chat.completion.chunk\",\"model\":\"/its/own.name\",\"choices\":[{\"index\":0,\"delta\":{\"content\":\"%d \"}}]}\n\n", i)
		http.NewResponseController(w).Flush() //nolint:errcheck // the next write finds it
		switch {
		case do == "die in the middle" && i == 1:
			os.Exit(3)
		case do == "paced":
			select {
			case <-time.After(tokenInterval):
			case <-r.Context().Done():
				return
			}
		case do == "hang" && i == 1:
			<-r.Context().Done()
			return
		}
	}
	fmt.Fprintf(w, "data: {\"id\":\"x\",\"model\":\"/its/own.name\",\"choices\":[],"+usage+"}\n\ndata: [DONE]\n\n", tokens)
}
