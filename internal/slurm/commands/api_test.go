package commands

import (
	"encoding/json"
	"fmt"
	"io"
	"net/http"
	"net/http/httptest"
	"slices"
	"strconv"
	"strings"
	"sync"
	"time"

	"github.com/gpupool/gpupool/client/apitype"
	"github.com/gpupool/gpupool/internal/slurm/job"
)

// noon is the time at which transcripts run, 12 hours after the start of a synctest bubble.
var noon = time.Date(2000, 1, 1, 12, 0, 0, 0, time.UTC)

// testTasks has a task in each state that the commands distinguish. Its user does not exist on the host.
func testTasks() []apitype.Task {
	batch := []string{"gpupool", "slurm", job.SupervisorCommand, "--script=/w/train.sh", "arg"}
	wrapped := []string{"gpupool", "slurm", job.SupervisorCommand, "--wrap=true"}
	because := func(code string) apitype.Reason { return apitype.Reason{Code: code} }
	tasks := []apitype.Task{
		{
			ID: 1, Name: "train", State: "running", Command: batch, Gang: 2, GPUs: 2, CPUs: 4, MemoryMiB: 2048, MaxRuntime: "48h",
			Members: []apitype.Member{{Host: "n1"}, {Host: "n1"}}, Labels: map[string]string{"slurm.requeue": "0", "slurm.comment": "a\nb"},
		},
		{ID: 2, State: "running", Command: []string{"/bin/python"}, Members: []apitype.Member{{Host: "n2"}}},
		{ID: 3, State: "queued", Command: wrapped, Reason: because("waiting_for_tasks"), After: []uint64{1}, Position: 2},
		{ID: 4, State: "queued", Held: true, Started: &noon},
		{ID: 5, State: "running", Redacted: true},
		{ID: 6, State: "parked", Name: "shell", Labels: map[string]string{"slurm.salloc": "1"}},
		{ID: 7, State: "queued", Command: []string{"gpupool", "slurm", job.MailCommand}},
		{ID: 8, State: "starting"},
		{ID: 10, Array: 10, Index: new(0), State: "running", Size: 3, ArraySpec: "0-2%1"},
		{ID: 11, Array: 10, Index: new(1), State: "queued", Command: batch, ArraySpec: "0-2%1", Reason: because("waiting_for_limit")},
		{ID: 12, Array: 10, Index: new(2), State: "queued", Command: batch, ArraySpec: "0-2%1", Reason: because("waiting_for_limit")},
		{ID: 20, State: "succeeded", Name: "a-very-long-name", Pool: "old", Command: batch, Consumed: &apitype.Consumed{UserCPUSeconds: 2, MaxRSSKiB: 2048}},
		{ID: 21, State: "failed", Name: "slow", Command: batch, Reason: because("max_runtime"), Exit: &apitype.Exit{Signal: "SIGTERM"}},
		{ID: 22, State: "cancelled", Reason: apitype.Reason{Code: "cancelled", By: "user root"}, Consumed: &apitype.Consumed{}},
		{ID: 30, Array: 30, Index: new(0), Name: "sweep", State: "succeeded"},
		{ID: 31, Array: 30, Index: new(1), Name: "sweep", State: "failed", Exit: &apitype.Exit{Code: 3}},
	}
	for i := range tasks {
		t := &tasks[i]
		t.Tenant = "lab"
		t.Priority = "normal"
		t.Dir = "/w"
		t.Submitted = noon.Add(-2 * time.Hour)
		if t.Pool == "" {
			t.Pool = "main"
		}
		if !t.Redacted {
			t.User = "gp-user"
		}
		if t.State != "queued" {
			t.Started = new(noon.Add(-90 * time.Second))
		}
		if t.Terminal() {
			t.Ended = new(noon.Add(-time.Minute))
		}
	}
	attempt := func(from, to time.Duration, code string) apitype.EarlierAttempt {
		return apitype.EarlierAttempt{Started: noon.Add(-from), Ended: noon.Add(-to), Code: code, Pool: "main", Exit: &apitype.Exit{Signal: "SIGTERM"}}
	}
	tasks[0].EarlierAttempts = []apitype.EarlierAttempt{attempt(time.Hour, 50*time.Minute, "requeued"), attempt(30*time.Minute, 5*time.Minute, "preempted")}
	return tasks
}

// cannedAPI serves fixed data on the routes of docs/openapi.yaml, and logs the requests that concern tasks.
// It holds tasks in states that are brief on a real server, against which test/e2e/slurm runs the commands.
type cannedAPI struct {
	mu  sync.Mutex
	log io.Writer
}

func (a *cannedAPI) RoundTrip(r *http.Request) (*http.Response, error) {
	a.mu.Lock()
	defer a.mu.Unlock()
	body, err := a.respond(r)
	if err != nil {
		return nil, err
	}
	w := httptest.NewRecorder()
	if problem, ok := body.(apitype.Problem); ok {
		w.WriteHeader(problem.Status)
	}
	err = json.NewEncoder(w).Encode(body)
	return w.Result(), err
}

func page[T any](items ...T) apitype.Page[T] { return apitype.Page[T]{Items: items} }

func (a *cannedAPI) respond(r *http.Request) (any, error) {
	switch r.Method + " " + r.URL.Path {
	case "GET /v1/whoami":
		return apitype.Self{}, nil
	case "GET /v1/pools":
		return page(apitype.Pool{Name: "main"}, apitype.Pool{Name: "old"}), nil
	case "GET /v1/hosts":
		return page(
			apitype.Host{Name: "n1", Pool: "main", Up: true, CPUs: 16, FreeCPUs: 8, GPUs: []int{0, 1}, FreeGPUs: 1, MemoryMiB: 8192},
			apitype.Host{Name: "n2", Pool: "main", Up: true, CPUs: 16, FreeCPUs: 15},
			apitype.Host{Name: "n3", Pool: "main", CPUs: 16, FreeCPUs: 16},
			apitype.Host{Name: "o1", Pool: "old", Up: true, CPUs: 4, FreeCPUs: 4, GPUs: []int{2}, FreeGPUs: 1},
		), nil
	case "GET /v1/gpus":
		return page(
			apitype.GPU{Host: "n1", Model: "H100", Health: "ok", Holders: []apitype.Holding{{}}},
			apitype.GPU{Host: "n1", Model: "H100", Health: "ok"},
			apitype.GPU{Host: "o1", Model: "T4", Health: "cordoned", Why: "XID 63"},
		), nil
	case "GET /v1/tenants":
		return page(
			apitype.Tenant{Name: "ann", Team: "vision", LimitGPUs: 2, Weight: 1},
			apitype.Tenant{Name: "bob", Weight: 2, MaxRunning: 5, Limits: &apitype.Resources{Models: map[string]float64{"A100": 1}}},
		), nil
	case "GET /v1/teams":
		return page(apitype.Tenant{Name: "team/vision", LimitGPUs: 4, Weight: 1}), nil
	case "GET /v1/bookings":
		return page(
			apitype.Booking{ID: 1, Tenant: "ann", Pool: "main", GPUs: []int{1}, From: noon.Add(24 * time.Hour), To: noon.Add(56 * time.Hour)},
			apitype.Booking{ID: 2, Tenant: "maintenance", Pool: "old", GPUs: []int{2}, All: true, From: noon.Add(time.Hour), To: noon.Add(5 * time.Hour)},
		), nil
	case "GET /v1/slurm":
		fmt.Fprintln(a.log, "> GET /v1/slurm")
		return apitype.SlurmSite{Pools: []string{"gpu"}, Nodes: []apitype.NodeType{testNodes("gpu", "H100-80GB", "Hopper", 2, 4, 81559)}}, nil
	case "POST /v1/tasks":
		var spec apitype.TaskSpec
		err := json.NewDecoder(r.Body).Decode(&spec)
		fmt.Fprintln(a.log, "> POST /v1/tasks", summarizeSpec(spec))
		return submitResponse(spec), err
	}

	query := r.URL.Query()
	query.Del("limit")
	var body []byte
	if r.Body != nil {
		body, _ = io.ReadAll(r.Body) // It is in memory.
	}
	fmt.Fprintln(a.log, strings.TrimSpace(fmt.Sprintf("> %s %s %s%s", r.Method, r.URL.Path, query.Encode(), body)))
	switch {
	case r.URL.Path == "/v1/tasks" && query.Get("name") == "mine":
		return page(apitype.Task{ID: 40}, apitype.Task{ID: 41, User: "gp-user"}), nil // Task 40 is the caller's.
	case r.URL.Path == "/v1/tasks":
		selected := func(id uint64) bool {
			return !query.Has("id") || slices.Contains(query["id"], strconv.FormatUint(id, 10))
		}
		return page(slices.DeleteFunc(testTasks(), func(t apitype.Task) bool {
			return query.Get("state") == "active" && t.Terminal() || !selected(t.ID) && !selected(t.Array)
		})...), nil
	case r.Method == http.MethodDelete && r.URL.Path == "/v1/tasks/6":
		return apitype.Problem{Status: http.StatusConflict, Code: "conflict", Detail: "it has just ended"}, nil
	case r.Method == http.MethodDelete && r.URL.Path == "/v1/tasks/8":
		return apitype.Problem{Status: http.StatusForbidden, Code: "forbidden", Detail: "not allowed"}, nil
	}
	return apitype.Task{ID: 30, State: "running", Started: &noon}, nil
}

// submitResponse accepts a task as number 30, which testTasks lists as a finished array.
func submitResponse(spec apitype.TaskSpec) any {
	switch {
	case slices.Contains(spec.After, 21):
		return apitype.Problem{Status: http.StatusConflict, Code: "conflict", Field: "dependencies", Detail: "dependency task 21 has failed"}
	case slices.Contains(spec.After, 99):
		return apitype.Problem{Status: http.StatusNotFound, Code: "not_found", Field: "dependencies", Detail: "dependency task 99 not found"}
	case spec.GPUs == "9":
		return apitype.Problem{Status: http.StatusUnprocessableEntity, Code: "impossible", Detail: "no host has 9 GPUs"}
	case spec.Name == "revoked":
		return apitype.Task{ID: 30, State: "failed", Reason: apitype.Reason{Message: "its host was lost"}}
	case spec.Array != "":
		return apitype.Task{ID: 30, Array: 30, State: "queued"}
	}
	return apitype.Task{ID: 30, State: "queued"}
}

// summarizeSpec omits the fields that depend on the host, or that are the same for all jobs.
func summarizeSpec(spec apitype.TaskSpec) string {
	spec.Shell = nil
	spec.Dir = ""
	spec.TTL = ""
	spec.SignalTo = ""
	spec.LimitPerAttempt = false
	spec.Command = spec.Command[2:]
	delete(spec.Labels, "slurm.ntasks")
	encoded, _ := json.Marshal(spec) // It has only plain fields.
	return strings.ReplaceAll(string(encoded), `"`, "")
}
