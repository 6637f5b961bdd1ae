package api_test

import (
	"encoding/json"
	"fmt"
	"io"
	"net/http"
	"net/http/httptest"
	"slices"
	"strings"
	"sync"
	"testing"

	"github.com/gpupool/gpupool/client/apitype"
)

func manyKeys(n int) string {
	var keys strings.Builder
	for i := range n {
		fmt.Fprintf(&keys, `"k%d":1,`, i)
	}
	return `{` + keys.String() + `"command":["x"]}`
}

func TestRefusalsOfLargeBodiesAreShort(t *testing.T) {
	w := start(t, options{})
	numbers := func(n int) string { return "[" + strings.Repeat("1,", n) + "1]" }
	long := strings.Repeat("x", 900<<10)
	for name, c := range map[string]struct {
		route, body string
		status      int
		says        string
	}{
		"a long list":           {"POST /v1/tasks", `{"command":` + numbers(500_000) + `}`, 422, "body.command expected array length <= 4096"},
		"a list within a field": {"POST /v1/models/m/update", `{"spec":{"env":` + numbers(500_000) + `}}`, 422, "body.spec.env expected array length <= 4096"},
		"wrong items":           {"POST /v1/tasks", `{"command":` + numbers(4000) + `}`, 422, "and at least 97 more"},
		"a few wrong items":     {"POST /v1/tasks", `{"command":` + numbers(49) + `}`, 422, "; and 47 more"},
		"many keys":             {"POST /v1/tasks", manyKeys(80_000), 413, "limit of 25000 JSON values"},
		"fewer keys":            {"POST /v1/tasks", manyKeys(20_000), 422, "and at least 97 more"},
		"a long key":            {"POST /v1/tasks", `{"command":["x"],"` + long + `":1}`, 422, "unexpected property"},
		"a quoted value":        {"POST /v1/tasks", `{"command":["x"],"secrets":["` + long + `"]}`, 409, "xxx…xxx"},
		"another route":         {"POST /v1/leases/renew", `{"leases":[` + strings.Repeat("{},", 300_000) + `{}]}`, 422, "length <= 1000"},
		"free-form values":      {"PUT /v1/models", `{"name":"m","set_params":{"a":` + numbers(30_000) + `}}`, 413, "limit of 25000 JSON values"},
		"nesting":               {"PUT /v1/models", `{"name":"m","set_params":{"a":` + strings.Repeat("[", 9000) + strings.Repeat("]", 9000) + `}}`, 413, "limit of 64 levels"},
		"bytes":                 {"POST /v1/tasks", `{"command":["` + long + long + `"]}`, 413, "limit of 1 MiB"},
	} {
		method, path, _ := strings.Cut(c.route, " ")
		a := w.call(w.adminToken, method, path, strings.Replace(c.body, `"secrets"`, `"tenant":"alice","secrets"`, 1))
		if a.status != c.status || !strings.Contains(a.body, strings.ReplaceAll(c.says, "<", `\u003c`)) && !strings.Contains(a.body, c.says) || len(a.body) > 32<<10 {
			t.Errorf("%s: got %d and %d bytes: %.300s", name, a.status, len(a.body), a.body)
		}
	}
}

// The limit on values must refuse nothing that the other limits allow.
func TestFullestBodiesAreAccepted(t *testing.T) {
	w := start(t, options{})
	words := slices.Repeat([]string{"A=b"}, 4096)
	after := w.submit(w.alice, apitype.TaskSpec{Hold: true}).ID
	w.submit(w.alice, apitype.TaskSpec{Command: words, Env: words, OnEnd: words, After: slices.Repeat([]uint64{after}, 1000)})

	const frame = `{"hold":true,"command":[""]}`
	body := strings.Replace(frame, `""`, `"`+strings.Repeat("x", 1<<20-len(frame))+`"`, 1)
	if a := w.call(w.aliceToken, "POST", "/v1/tasks", body); a.status != 201 {
		t.Errorf("a body of exactly 1 MiB: got %d %.300s", a.status, a.body)
	}
	gpus, err := json.Marshal(apitype.GPUNames{GPUs: slices.Repeat([]string{"0"}, 100_000)})
	ok(t, err)
	if a := w.call(w.adminToken, "POST", "/v1/gpus/uncordon", string(gpus)); a.status != 200 {
		t.Errorf("100,000 GPUs: got %d %.300s", a.status, a.body)
	}
}

// Large bodies take turns. Those that a client sends slowly delay neither its small requests nor other callers.
func TestSlowLargeBodiesDelayNobodyElse(t *testing.T) {
	w := start(t, options{})
	var requests sync.WaitGroup
	var senders []*io.PipeWriter
	for range 4 {
		body, sender := io.Pipe()
		r := httptest.NewRequestWithContext(t.Context(), http.MethodPost, "/v1/tasks", body)
		r.Header.Set("Authorization", "Bearer "+w.aliceToken)
		requests.Go(func() { w.handler.ServeHTTP(httptest.NewRecorder(), r) })
		_, err := sender.Write([]byte("{")) // It returns once the request has its turn.
		ok(t, err)
		senders = append(senders, sender)
	}
	large := apitype.TaskSpec{Hold: true, Command: []string{strings.Repeat("x", 100<<10)}}
	w.submit(w.alice, apitype.TaskSpec{Hold: true})
	w.submit(w.bob, large)
	for _, sender := range senders {
		ok(t, sender.Close())
	}
	requests.Wait()
	w.submit(w.alice, large)
}
