package ray

import (
	"encoding/json"
	"fmt"
	"io"
	"net/http"
	"net/http/httptest"
	"slices"
	"testing"

	"github.com/gpupool/gpupool/client"
	"github.com/gpupool/gpupool/client/apitype"
	"github.com/gpupool/gpupool/internal/site/program"
)

func TestSyncWorkersForgetsPurgedTasks(t *testing.T) {
	s := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		if r.URL.Path != "/v1/tasks/7" {
			w.WriteHeader(http.StatusInternalServerError)
			return
		}
		w.WriteHeader(http.StatusNotFound)
		fmt.Fprint(w, `{"code":"not_found","detail":"task 7 not found"}`)
	}))
	defer s.Close()
	api, err := client.New(s.URL, "x")
	if err != nil {
		t.Fatal(err)
	}
	a := &autoscaler{Cluster: Cluster{API: api}, workers: map[uint64]*worker{7: {}, 8: {}}}
	a.syncWorkers(t.Context(), State{}, nil)
	if a.workers[7] != nil || a.workers[8] == nil {
		t.Errorf("workers are %v, want only 8", a.workers)
	}
}

func TestOnlyWorkerOfAClusterIsNoBorrower(t *testing.T) {
	var agreed []string
	s := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		var spec apitype.TaskSpec
		if err := json.NewDecoder(r.Body).Decode(&spec); err != nil {
			t.Error(err)
		}
		choice, _ := json.Marshal(spec.Requeue) // null leaves it to the pool's requeue_by_default.
		agreed = append(agreed, string(choice))
		fmt.Fprintf(w, `{"id":%d,"state":"starting"}`, len(agreed))
	}))
	defer s.Close()
	api, err := client.New(s.URL, "x")
	if err != nil {
		t.Fatal(err)
	}
	one := demand{needs: resources{gpus: 1}, count: 1}
	for name, c := range map[string]struct {
		polls []State
		want  string
	}{
		"an actor":                   {[]State{{pending: []demand{one}}}, "[null]"},
		"Ray Train's group":          {[]State{{gangs: [][]demand{{one, one}}}}, "[null]"},
		"parallel tasks":             {[]State{{pending: []demand{one, one, one}}}, "[true true true]"},
		"an actor that needs others": {[]State{{pending: []demand{one}}, {pending: []demand{one}}}, "[null true]"},
	} {
		agreed = nil
		a := &autoscaler{Cluster: Cluster{API: api}, limits: limits{maxGPUs: 8, cpus: 1}, workers: map[uint64]*worker{}}
		for _, state := range c.polls {
			a.submitAll(t.Context(), a.limits.plan(state, nil).launch)
		}
		if got := fmt.Sprint(agreed); got != c.want {
			t.Errorf("%s: the workers agree to be requeued: %s, want %s", name, got, c.want)
		}
	}
}

func TestWorkersOfAnotherTenantFindTheirHead(t *testing.T) {
	env := workerEnvironment([]string{"HF_TOKEN=x", program.NamedVariable + "=HF_TOKEN", "RAY_ADDRESS=h:1", "RAY_AUTH_TOKEN=t"})
	want := []string{"HF_TOKEN=x", "RAY_ADDRESS=h:1", "RAY_AUTH_TOKEN=t", program.NamedVariable + "=GPUPOOL_RAY,RAY_ADDRESS,RAY_AUTH_TOKEN"}
	if !slices.Equal(env, want) {
		t.Errorf("got %q, want %q", env, want)
	}
}

// Only a failure makes the autoscaler wait before it submits the next worker.
func TestWorkerWithoutAnAddressFails(t *testing.T) {
	if _, err := (Worker{Log: io.Discard}).Run(t.Context()); err == nil {
		t.Error("it has succeeded")
	}
}

// A worker that reports no load is idle whenever its GPUs are, also while it hosts an actor.
func TestOnlyWorkersThatReportTheirLoadYield(t *testing.T) {
	var got apitype.TaskSpec
	s := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		if err := json.NewDecoder(r.Body).Decode(&got); err != nil {
			t.Error(err)
		}
		fmt.Fprint(w, `{"id":1,"state":"starting"}`)
	}))
	defer s.Close()
	api, err := client.New(s.URL, "x")
	if err != nil {
		t.Fatal(err)
	}
	for name, c := range map[string]struct {
		image   string
		members int
		want    string
	}{
		"a process": {"", 1, "yield"},
		"a gang":    {"", 2, "keep"},
		"a pod":     {"rayproject/ray", 1, "keep"},
	} {
		a := &autoscaler{Cluster: Cluster{API: api}, gcs: &gcs{}, workers: map[uint64]*worker{}}
		a.Worker.Image = c.image
		if err := a.submit(t.Context(), workerShape{gpus: 1, members: c.members}, false /* mayBorrow */); err != nil {
			t.Fatal(err)
		}
		if got.OnIdle != c.want {
			t.Errorf("%s has on-idle %q, want %q", name, got.OnIdle, c.want)
		}
	}
}
