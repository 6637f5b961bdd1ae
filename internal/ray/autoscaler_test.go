package ray

import (
	"fmt"
	"net/http"
	"net/http/httptest"
	"testing"

	"github.com/gpupool/gpupool/client"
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
