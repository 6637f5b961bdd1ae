package models

import (
	"context"
	"errors"
	"fmt"
	"io"
	"math/rand/v2"
	"net/http"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"syscall"
	"testing"
	"time"

	"github.com/gpupool/gpupool/client"
	"github.com/gpupool/gpupool/client/apitype"
	"github.com/gpupool/gpupool/internal/site/hosttest"
	"github.com/gpupool/gpupool/test/harness"
)

// asking is many clients of a few language models, while things are killed.
type asking struct {
	url, key string
	models   int
	over     context.Context //nolint:containedctx // they ask until then

	mu       sync.Mutex
	answered *sync.Cond
	answers  int
	errors   int
	stuck    []string
	leave    []context.CancelFunc // by client: it dies
}

// stuckAfter is when a request had neither an answer nor an error for too long.
const stuckAfter = 5 * time.Minute

// client asks one question after another.
func (a *asking) client(n int) {
	for i := n; a.over.Err() == nil; i++ {
		ctx, leave := context.WithTimeout(a.over, stuckAfter)
		a.mu.Lock()
		a.leave[n] = leave
		a.mu.Unlock()
		err := a.ask(ctx, fmt.Sprintf("model-%d", i%a.models))
		a.mu.Lock()
		switch {
		case err == nil:
			a.answers++
			a.answered.Broadcast()
		case errors.Is(ctx.Err(), context.DeadlineExceeded):
			a.stuck = append(a.stuck, err.Error())
		default:
			a.errors++
		}
		a.mu.Unlock()
		leave()
	}
}

// ask returns nil once it has a whole answer.
func (a *asking) ask(ctx context.Context, model string) error {
	body := `{"model":"` + model + `","stream":true,"max_tokens":8,"messages":[{"role":"user","content":"Hello."}]}`
	r, err := http.NewRequestWithContext(ctx, http.MethodPost, a.url+"/v1/chat/completions", strings.NewReader(body))
	if err != nil {
		return err
	}
	r.Header.Set("Authorization", "Bearer "+a.key)
	r.Header.Set("Content-Type", "application/json")
	resp, err := http.DefaultClient.Do(r)
	if err != nil {
		return err
	}
	defer resp.Body.Close()
	said, err := io.ReadAll(resp.Body)
	if err == nil && !strings.HasSuffix(strings.TrimSpace(string(said)), "data: [DONE]") || strings.Contains(string(said), `"error"`) {
		err = fmt.Errorf("%s: %s", resp.Status, said)
	}
	return err
}

// next waits until one more question was answered.
func (a *asking) next(t *testing.T) {
	t.Helper()
	late := time.AfterFunc(stuckAfter, a.answered.Broadcast)
	defer late.Stop()
	a.mu.Lock()
	defer a.mu.Unlock()
	began, before := time.Now(), a.answers
	for a.answers == before {
		if a.answered.Wait(); time.Since(began) > stuckAfter {
			t.Fatalf("nobody is answered any more, after %d answers", before)
		}
	}
}

// TestModelsChaos kills engines, their workers, the server and clients at random while many ask. Every request ends with
// an answer or an error, and after each kill somebody is answered again. At the end no GPU is held and no engine runs.
func TestModelsChaos(t *testing.T) {
	hosttest.Long(t)
	program, model := hosttest.LanguageModel(t)
	kills := 5
	if os.Getenv("GPUPOOL_TARGET") == "chaos-models" {
		kills = 100
	}
	data, err := filepath.EvalSymlinks(t.TempDir())
	if err != nil {
		t.Fatal(err)
	}
	s := &harness.Server{T: t, Data: filepath.Join(data, "data"), GPUs: "2xH100-80GB"}
	s.Start()
	api := s.Ready(t.Context())
	over, end := context.WithCancel(t.Context())
	a := &asking{url: s.WaitURL(t.Context()), key: s.Token(), models: 3, over: over, leave: make([]context.CancelFunc, 6)}
	a.answered = sync.NewCond(&a.mu)
	for i := range a.models {
		spec := apitype.ModelSpec{Name: fmt.Sprintf("model-%d", i), Engine: "llama.cpp", Command: []string{program, "-m", model, "--port", "$PORT"}}
		if _, err := api.PutModel(t.Context(), spec); err != nil {
			t.Fatal(err)
		}
	}
	var clients sync.WaitGroup
	for n := range a.leave {
		clients.Go(func() { a.client(n) })
	}
	a.next(t)
	rng := rand.New(rand.NewPCG(1, 18))
	for i := range kills {
		what := []string{"server.py", "__worker", "client", "server"}[(i+rng.IntN(2))%4]
		switch what {
		case "client":
			a.mu.Lock()
			a.leave[rng.IntN(len(a.leave))]()
			a.mu.Unlock()
		case "server":
			s.StopWith(syscall.SIGKILL)
			s.Start()
			s.Ready(t.Context())
		default:
			kill(s.Data, what, rng)
		}
		a.next(t)
	}
	end()
	clients.Wait()
	t.Logf("%d answers, %d errors", a.answers, a.errors)
	for _, why := range a.stuck {
		t.Errorf("a request had neither an answer nor an error after %s: %s", stuckAfter, why)
	}
	nothingServed(t, s, api, a.models)
}

// kill ends one process of a task, if there is one of that name.
func kill(data, name string, rng *rand.Rand) {
	named := slices.DeleteFunc(harness.Processes(data), func(p harness.Process) bool { return !strings.Contains(p.Command, name) })
	if len(named) > 0 {
		named[rng.IntN(len(named))].Kill()
	}
}

// nothingServed removes all models, and wants their slices free and their engines gone.
func nothingServed(t *testing.T, s *harness.Server, api *client.Client, models int) {
	t.Helper()
	for i := range models {
		if err := api.DeleteModel(t.Context(), fmt.Sprintf("model-%d", i)); err != nil {
			t.Error(err)
		}
	}
	for task, err := range api.Tasks(t.Context(), client.TaskQuery{States: []string{"active"}}) {
		if err != nil {
			t.Fatal(err)
		}
		if _, err := api.WaitTask(t.Context(), task.ID, time.Minute); err != nil {
			t.Error(err)
		}
	}
	run, err := api.Submit(t.Context(), apitype.TaskSpec{Tenant: "default", Command: []string{"true"}, GPUs: "2"}, "")
	if err == nil {
		run, err = api.WaitTask(t.Context(), run.ID, time.Minute)
	}
	if err != nil || run.State != "succeeded" {
		t.Errorf("a task that needs all GPUs is %s after a minute: %v", run.State, err)
	}
	s.StopWith(syscall.SIGTERM)
	if !harness.Poll(t.Context(), func() bool { return len(harness.Processes(s.Data)) == 0 }) { // Shims end after their tasks.
		t.Errorf("processes are left: %v", harness.Processes(s.Data))
	}
}
