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

// chaosLoad is a set of clients that send requests continuously.
type chaosLoad struct {
	url, key string
	models   int
	ctx      context.Context

	mu         sync.Mutex
	answered   *sync.Cond
	answers    int
	errors     int
	stuck      []string
	disconnect []context.CancelFunc // cancels each client's current request
}

// stuckAfter is how long a request may go without an answer or an error.
const stuckAfter = 5 * time.Minute

// client sends one request after another.
func (a *chaosLoad) client(n int) {
	for i := n; a.ctx.Err() == nil; i++ {
		ctx, leave := context.WithTimeout(a.ctx, stuckAfter)
		a.mu.Lock()
		a.disconnect[n] = leave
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

// ask sends one request, and returns nil if the answer is complete.
func (a *chaosLoad) ask(ctx context.Context, model string) error {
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
	output, err := io.ReadAll(resp.Body)
	if err == nil && !strings.HasSuffix(strings.TrimSpace(string(output)), "data: [DONE]") || strings.Contains(string(output), `"error"`) {
		err = fmt.Errorf("%s: %s", resp.Status, output)
	}
	return err
}

// awaitAnswer waits until one more request has been answered.
func (a *chaosLoad) awaitAnswer(t *testing.T) {
	t.Helper()
	late := time.AfterFunc(stuckAfter, a.answered.Broadcast)
	defer late.Stop()
	a.mu.Lock()
	defer a.mu.Unlock()
	began, before := time.Now(), a.answers
	for a.answers == before {
		if a.answered.Wait(); time.Since(began) > stuckAfter {
			t.Fatalf("service did not resume, after %d answers", before)
		}
	}
}

// TestModelsChaos kills engines, workers, the server and clients at random under load. Every request must end with
// an answer or an error, and service must resume after each kill. No GPU or engine may leak.
func TestModelsChaos(t *testing.T) {
	hosttest.Long(t)
	program, model := hosttest.CutModel(t)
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
	loadCtx, end := context.WithCancel(t.Context())
	a := &chaosLoad{url: s.WaitURL(t.Context()), key: s.Token(), models: 3, ctx: loadCtx, disconnect: make([]context.CancelFunc, 6)}
	a.answered = sync.NewCond(&a.mu)
	for i := range a.models {
		spec := apitype.ModelSpec{Name: fmt.Sprintf("model-%d", i), Engine: "llama.cpp", Command: []string{program, "-m", model, "--port", "$PORT"}}
		if _, err := api.PutModel(t.Context(), spec); err != nil {
			t.Fatal(err)
		}
	}
	var clients sync.WaitGroup
	for n := range a.disconnect {
		clients.Go(func() { a.client(n) })
	}
	a.awaitAnswer(t)
	rng := rand.New(rand.NewPCG(1, 18))
	for i := range kills {
		victim := []string{"llama-server", "__worker", "client", "server"}[(i+rng.IntN(2))%4]
		switch victim {
		case "client":
			a.mu.Lock()
			a.disconnect[rng.IntN(len(a.disconnect))]()
			a.mu.Unlock()
		case "server":
			s.StopWith(syscall.SIGKILL)
			s.Start()
			s.Ready(t.Context())
		default:
			harness.Until(t.Context(), t, "there is a "+victim+" to kill", func() bool { return kill(s.Data, victim, rng) })
		}
		a.awaitAnswer(t)
	}
	end()
	clients.Wait()
	t.Logf("%d answers, %d errors", a.answers, a.errors)
	for _, why := range a.stuck {
		t.Errorf("a request had neither an answer nor an error after %s: %s", stuckAfter, why)
	}
	checkNoLeaks(t, s, api, a.models)
}

// kill kills a random process whose command contains name, and reports whether there was one.
func kill(data, name string, rng *rand.Rand) bool {
	named := slices.DeleteFunc(harness.Processes(data), func(p harness.Process) bool { return !strings.Contains(p.Command, name) })
	return len(named) > 0 && named[rng.IntN(len(named))].Kill()
}

// checkNoLeaks removes all models, and requires that their GPUs are freed and their engines exit.
func checkNoLeaks(t *testing.T, s *harness.Server, api *client.Client, models int) {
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
