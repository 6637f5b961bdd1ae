package api_test

import (
	"cmp"
	"encoding/json"
	"fmt"
	"net/http"
	"slices"
	"strings"
	"testing"

	"github.com/gpupool/gpupool/client/apitype"
	"github.com/gpupool/gpupool/internal/server/api"
)

// made holds the resources that the matrix operates on. Each caller gets fresh ones.
type made struct {
	task  apitype.Task
	lease apitype.Lease
	spare string // a tenant for the admin to modify

	token, secret string
}

// matrix gives a request on alice's resources for each operation, with the expected status for bob, alice, alice's
// viewer, a global viewer, an operator and an admin. Alice's read-only token mostly behaves like her viewer.
// Without a token, the status is always 401.
var matrix = map[string]struct {
	path func(m made) string
	body string

	bob, alice, reader, viewer, operator, admin int
}{
	"whoami":           {at("/v1/whoami"), "", 200, 200, 200, 200, 200, 200},
	"end-session":      {at("/v1/session"), "", 204, 204, 204, 204, 204, 204},
	"open-session":     {at("/v1/session"), "", 200, 200, 403, 403, 200, 200},
	"submit-task":      {at("/v1/tasks"), `{"tenant":"alice","command":["x"]}`, 403, 201, 403, 403, 201, 201},
	"list-tasks":       {at("/v1/tasks"), "", 200, 200, 200, 200, 200, 200},
	"get-task":         {task(""), "", 404, 200, 200, 200, 200, 200},
	"cancel-task":      {task(""), "", 404, 200, 403, 403, 200, 200},
	"explain-task":     {task("/explain"), "", 404, 200, 200, 200, 200, 200},
	"task-attempts":    {task("/attempts"), "", 404, 200, 200, 200, 200, 200},
	"booking-outlook":  {at("/v1/booking-outlook"), "", 200, 200, 200, 200, 200, 200},
	"task-use":         {task("/use"), "", 404, 200, 200, 200, 200, 200},
	"task-overview":    {at("/v1/task-overview"), "", 200, 200, 200, 200, 200, 200},
	"rejected-pods":    {at("/v1/rejected-pods"), "", 200, 200, 200, 200, 200, 200},
	"next-gpu":         {at("/v1/next-gpu"), "", 200, 200, 200, 200, 200, 200},
	"attach-task":      {task("/attach"), "", 404, 409, 409, 409, 409, 409}, // 409: authorized, but not a WebSocket
	"exec-task":        {task("/exec"), "", 404, 409, 403, 403, 409, 409},
	"forward-task":     {task("/forward?port=80"), "", 404, 409, 403, 403, 409, 409},
	"signal-task":      {task("/signal"), `{"signal":"HUP"}`, 404, 204, 403, 403, 204, 204},
	"hold-task":        {task("/hold"), "", 404, 409, 403, 403, 409, 409}, // it runs
	"release-task":     {task("/release"), "", 404, 409, 403, 403, 409, 409},
	"checkpoint-task":  {task("/checkpoint"), "", 404, 200, 403, 403, 200, 200},
	"park-task":        {task("/park"), "", 404, 409, 403, 403, 409, 409}, // a fractional GPU
	"wake-task":        {task("/wake"), "", 404, 200, 403, 403, 200, 200},
	"resize-task":      {task("/resize"), `{"gpus":"2"}`, 404, 409, 403, 403, 409, 409},       // a fractional GPU cannot be resized
	"change-task":      {task("/change"), `{"priority":"low"}`, 404, 409, 403, 403, 409, 409}, // it runs
	"preempt-task":     {task("/preempt"), "", 404, 200, 403, 403, 200, 200},
	"finish-task":      {task("/finish"), "", 404, 200, 403, 403, 200, 200},
	"rerun-task":       {task("/rerun"), "", 404, 409, 403, 403, 409, 409},         // it runs
	"confirm-fetch":    {task("/files/fetched"), "", 404, 409, 403, 403, 409, 409}, // it runs
	"list-ended-tasks": {at("/v1/ended-tasks"), "", 200, 200, 403, 403, 200, 200},
	"remove-tasks":     {at("/v1/ended-tasks/remove"), `{"tasks":[{"first":%d}]}`, 404, 409, 403, 403, 409, 409}, // it runs
	"task-logs":        {task("/logs"), "", 404, 200, 200, 200, 200, 200},
	"task-files":       {task("/files"), "", 404, 404, 403, 403, 404, 404},                                    // these have none
	"put-upload":       {at("/v1/uploads/ABCDEFGHIJKLMNOPQRSTUVWXYZ"), "piece", 204, 204, 403, 403, 204, 204}, // the client chooses the ID
	"list-bookings":    {at("/v1/bookings"), "", 200, 200, 200, 200, 200, 200},
	"make-booking":     {at("/v1/bookings"), `{"tenant":"alice","gpus":1,"for":"1h"}`, 403, 409, 403, 403, 409, 409}, // bookings are disabled
	"delete-booking":   {at("/v1/bookings/7"), "", 404, 404, 403, 403, 404, 404},
	"create-lease":     {at("/v1/leases"), `{"tenant":"alice","gpus":"1/7"}`, 403, 201, 403, 403, 201, 201},
	"list-leases":      {at("/v1/leases"), "", 200, 200, 200, 200, 200, 200},
	"get-lease":        {lease(""), "", 404, 200, 200, 200, 200, 200},
	"renew-lease":      {lease("/renew"), `{"epoch":1}`, 404, 200, 403, 403, 200, 200},
	"renew-leases":     {at("/v1/leases/renew"), `{"leases":[{"id":1,"epoch":1}]}`, 200, 200, 403, 403, 200, 200}, // errors are reported for each lease
	"release-lease":    {lease("?epoch=1"), "", 404, 200, 403, 403, 200, 200},
	"list-hosts":       {at("/v1/hosts"), "", 200, 200, 200, 200, 200, 200},
	"delete-host":      {at("/v1/hosts/none"), "", 403, 403, 403, 403, 404, 404},
	"list-gpus":        {at("/v1/gpus"), "", 200, 200, 200, 200, 200, 200},
	"get-gpu":          {at("/v1/gpus/0"), "", 200, 200, 200, 200, 200, 200},
	"cordon-gpu":       {at("/v1/gpus/63/cordon"), `{"reason":"x"}`, 403, 403, 403, 403, 200, 200},
	"drain-gpu":        {at("/v1/gpus/63/drain"), "", 403, 403, 403, 403, 200, 200},
	"uncordon-gpu":     {at("/v1/gpus/63/uncordon"), "", 403, 403, 403, 403, 200, 200},
	"cordon-gpus":      {at("/v1/gpus/cordon"), `{"gpus":["63"]}`, 403, 403, 403, 403, 200, 200},
	"drain-gpus":       {at("/v1/gpus/drain"), `{"gpus":["63"]}`, 403, 403, 403, 403, 200, 200},
	"uncordon-gpus":    {at("/v1/gpus/uncordon"), `{"gpus":["63"]}`, 403, 403, 403, 403, 200, 200},
	"get-map":          {at("/v1/map"), "", 200, 200, 200, 200, 200, 200},
	"set-pool-mode":    {at("/v1/pools/main/mode"), `{"mode":"dynamic"}`, 403, 403, 403, 403, 200, 200},
	"report":           {at("/v1/report"), "", 200, 200, 200, 200, 200, 200},
	"get-slurm-site":   {at("/v1/slurm"), "", 200, 200, 200, 200, 200, 200},
	"list-pools":       {at("/v1/pools"), "", 200, 200, 200, 200, 200, 200},
	"list-tenants":     {at("/v1/tenants"), "", 200, 200, 200, 200, 200, 200},
	"get-tenant":       {at("/v1/tenants/alice"), "", 403, 200, 200, 200, 200, 200},
	"put-tenant":       {at("/v1/tenants/alice"), `{"limit_gpus":100}`, 403, 403, 403, 403, 403, 200},
	"list-teams":       {at("/v1/teams"), "", 200, 200, 200, 200, 200, 200},
	"get-team":         {at("/v1/teams/absent"), "", 404, 404, 404, 404, 404, 404},
	"put-team":         {at("/v1/teams/vision"), `{"limit_gpus":100}`, 403, 403, 403, 403, 403, 200},
	"delete-team":      {at("/v1/teams/absent"), "", 403, 403, 403, 403, 403, 404},
	"delete-tenant":    {spare(""), "", 403, 403, 403, 403, 403, 204},
	"events":           {func(m made) string { return fmt.Sprintf("/v1/events?task=%d", m.task.ID) }, "", 404, 200, 200, 200, 200, 200},

	"list-models":  {at("/v1/models"), "", 200, 200, 200, 200, 200, 200},
	"get-model":    {at("/v1/models/none"), "", 404, 404, 404, 404, 404, 404},
	"model-usage":  {at("/v1/model-usage"), "", 200, 200, 200, 200, 200, 200},
	"model-host":   {at("/v1/model-host"), "", 403, 403, 403, 403, 200, 200},
	"put-model":    {at("/v1/models"), `{"name":"m","command":["sleep"]}`, 403, 403, 403, 403, 200, 200},
	"delete-model": {at("/v1/models/none"), "", 403, 403, 403, 403, 404, 404},
	"update-model": {at("/v1/models/none/update"), `{"fields":[],"spec":{"name":"none"}}`, 403, 403, 403, 403, 404, 404},
	"load-model":   {at("/v1/models/none/load"), "", 403, 403, 403, 403, 404, 404},
	"sleep-model":  {at("/v1/models/none/sleep"), "", 403, 403, 403, 403, 404, 404},
	"unload-model": {at("/v1/models/none/unload"), "", 403, 403, 403, 403, 404, 404},
	"model-logs":   {at("/v1/models/none/logs"), "", 403, 403, 403, 403, 404, 404},

	"running-requests": {at("/v1/models/none/running"), "", 404, 404, 404, 404, 404, 404},

	"undo-model":     {at("/v1/models/none/undo"), "", 403, 403, 403, 403, 404, 404},
	"restart-model":  {at("/v1/models/none/restart"), "", 403, 403, 403, 403, 404, 404},
	"export-models":  {at("/v1/model-export"), "", 403, 403, 403, 403, 200, 200},
	"model-files":    {at("/v1/model-files"), "", 403, 403, 403, 403, 200, 200},
	"model-requests": {at("/v1/model-requests"), "", 200, 200, 200, 200, 200, 200},
	"model-activity": {at("/v1/model-activity"), "", 200, 200, 200, 200, 200, 200},

	"pool-shadow":   {at("/v1/pools/main/shadow"), "", 409, 409, 409, 409, 409, 409}, // it is dynamic
	"start-rollout": {at("/v1/rollout"), `{"pools":["none"]}`, 403, 403, 403, 403, 404, 404},
	"get-rollout":   {at("/v1/rollout"), "", 403, 403, 403, 404, 404, 404},
	"stop-rollout":  {at("/v1/rollout"), "", 403, 403, 403, 403, 409, 409},
	"create-token":  {spare("/tokens"), "", 403, 403, 403, 403, 403, 201},
	"revoke-tokens": {spare("/tokens"), "", 403, 403, 403, 403, 403, 204},

	"list-secrets":  {at("/v1/tenants/alice/secrets"), "", 403, 200, 200, 200, 200, 200},
	"put-secret":    {at("/v1/tenants/alice/secrets/KEY"), `{"value":"x"}`, 403, 204, 403, 403, 204, 204},
	"delete-secret": {func(m made) string { return "/v1/tenants/alice/secrets/" + m.secret }, "", 403, 204, 403, 403, 204, 204},
	"list-tokens":   {at("/v1/tokens"), "", 403, 403, 403, 403, 403, 200},
	"make-token":    {at("/v1/tokens"), `{"role":"tenant","tenant":"alice"}`, 403, 403, 403, 403, 403, 201},
	"update-token":  {token("/update"), `{}`, 403, 403, 403, 403, 403, 200},
	"rotate-token":  {token("/rotate"), `{}`, 403, 403, 403, 403, 403, 200},
	"revoke-token":  {token(""), "", 403, 403, 403, 403, 403, 204},
	"get-audit":     {at("/v1/audit"), "", 403, 403, 403, 403, 403, 200},
}

func at(path string) func(made) string { return func(made) string { return path } }
func task(rest string) func(made) string {
	return func(m made) string { return fmt.Sprintf("/v1/tasks/%d%s", m.task.ID, rest) }
}
func lease(rest string) func(made) string {
	return func(m made) string { return fmt.Sprintf("/v1/leases/%d%s", m.lease.ID, rest) }
}
func token(rest string) func(made) string {
	return func(m made) string { return "/v1/tokens/" + m.token + rest }
}
func spare(rest string) func(made) string {
	return func(m made) string { return "/v1/tenants/" + m.spare + rest }
}

// TestAuthMatrix calls every operation of the document as every kind of caller.
func TestAuthMatrix(t *testing.T) {
	w := start(t, options{shape: "8x8xH100-80GB"}) // Each operation consumes GPUs.
	ops := operations(t, w)
	for id := range matrix {
		if _, known := ops[id]; !known {
			t.Errorf("the permission matrix has a row for the unknown operation %s", id)
		}
	}
	n := 0
	fresh := func() made {
		n++
		m := made{task: w.running(w.alice, apitype.TaskSpec{GPUs: "1/7"}), lease: w.held(w.alice, apitype.LeaseSpec{GPUs: "1/7"}), spare: fmt.Sprintf("spare%d", n)}
		_, err := w.admin.PutTenant(t.Context(), m.spare, apitype.TenantSpec{})
		ok(t, err)
		made, err := w.admin.MakeToken(t.Context(), apitype.TokenSpec{Role: "tenant", Tenant: m.spare})
		ok(t, err)
		m.token, m.secret = made.ID, fmt.Sprintf("KEY%d", n)
		ok(t, w.alice.PutSecret(t.Context(), "alice", m.secret, "value"))
		return m
	}
	reader, viewer, operator := w.role("viewer", "alice", false), w.role("viewer", "", false), w.role("operator", "", false)
	only, key := w.role("tenant", "alice", true), w.role("inference", "alice", false)
	forKeys := map[string]int{"whoami": 200, "list-models": 200, "get-model": 404, "model-usage": 200}
	m := fresh()
	for id, method := range ops {
		t.Run(id, func(t *testing.T) {
			row, known := matrix[id]
			if !known {
				t.Fatalf("operation %s has no row in the permission matrix: add one", id)
			}
			if id == "remove-tasks" {
				row.body = fmt.Sprintf(row.body, m.task.ID)
			}
			reads := row.reader
			if id == "task-files" || id == "list-ended-tasks" { // Her read-only token may download files, but a viewer may not.
				reads = row.alice
			}
			for _, c := range []struct {
				who, token string
				want       int
			}{
				{"no token", "", 401},
				{"an unknown token", "gpt_alice_0", 401},
				{"a wrong admin token", api.NewAdminToken(), 401},
				{"an inference key of alice", key, cmp.Or(forKeys[id], 403)},
				{"bob", w.bobToken, row.bob}, {"alice", w.aliceToken, row.alice}, {"a viewer of alice", reader, row.reader}, {"alice, who may only read", only, reads},
				{"a viewer", viewer, row.viewer}, {"an operator", operator, row.operator}, {"an admin", w.adminToken, row.admin},
			} {
				a := w.call(c.token, method, row.path(m), row.body)
				if a.status != c.want {
					t.Errorf("%s: got %d %s, want %d", c.who, a.status, a.body, c.want)
				}
				if a.status >= 400 {
					checkProblem(t, a)
				} else if method != http.MethodGet && row.path(m) != row.path(made{}) {
					m = fresh() // The request may have consumed them.
				}
				if (a.header.Get("WWW-Authenticate") != "") != (c.want == 401) {
					t.Errorf("%s: WWW-Authenticate is %q at %d", c.who, a.header.Get("WWW-Authenticate"), a.status)
				}
			}
		})
	}
}

// operations reads the document: operation id -> method.
func operations(t *testing.T, w *world) map[string]string {
	var doc struct {
		Paths map[string]map[string]struct {
			ID         string `json:"operationId"`
			Parameters []struct{ Name, In string }
		} `json:"paths"`
	}
	a := w.call("", "GET", "/openapi.json", "")
	ok(t, json.Unmarshal([]byte(a.body), &doc))
	ops := map[string]string{}
	for path, methods := range doc.Paths {
		for method, o := range methods {
			if !strings.HasPrefix(path, "/v1/") || o.ID == "" || ops[o.ID] != "" {
				t.Errorf("%s %s: want a path under /v1 and an operation id of its own, got %q", method, path, o.ID)
			}
			ops[o.ID] = strings.ToUpper(method)
			params := 0
			for _, p := range o.Parameters {
				if p.In == "path" && strings.Contains(path, "{"+p.Name+"}") {
					params++
				}
			}
			if params != strings.Count(path, "{") {
				t.Errorf("%s %s declares %v, not each parameter of its path", method, path, o.Parameters)
			}
		}
	}
	return ops
}

func checkProblem(t *testing.T, a response) apitype.Problem {
	t.Helper()
	var p apitype.Problem
	if err := json.Unmarshal([]byte(a.body), &p); err != nil || a.header.Get("Content-Type") != "application/problem+json" ||
		p.Status != a.status || p.Code == "" || p.Detail == "" || p.Title == "" {
		t.Errorf("%d %q %s is not an RFC 9457 problem with a code", a.status, a.header.Get("Content-Type"), a.body)
	}
	return p
}

func TestOpenPaths(t *testing.T) {
	w := start(t, options{})
	for path, want := range map[string]int{"/healthz": 200, "/openapi.json": 200, "/openapi.yaml": 200, "/docs": 404, "/schemas/Task.json": 404, "/": 404, "/v1": 401, "/v1/": 401, "/v1/nothing": 401} {
		a := w.call("", "GET", path, "")
		if a.status != want || a.header.Get("X-Content-Type-Options") != "nosniff" || a.header.Get("Cache-Control") != "no-store" {
			t.Errorf("GET %s: got %d with %v, want %d and the headers of every answer", path, a.status, a.header, want)
		}
	}
	if a := w.call("", "GET", "/health", ""); a.status != 200 || a.body != "OK" {
		t.Errorf("GET /health: got %d and %q, want llama-swap's answer", a.status, a.body)
	}
	if a := w.call(w.adminToken, "GET", "/v1/nothing", ""); a.status != 404 {
		t.Errorf("an unknown path with a token: got %d, want 404", a.status)
	}
}

func TestAuthorizationHeader(t *testing.T) {
	w := start(t, options{})
	for header, want := range map[string]int{
		"Bearer " + w.aliceToken: 200, "bearer " + w.aliceToken: 200, "Basic " + w.aliceToken: 401, w.aliceToken: 401, "Bearer": 401, "Bearer  " + w.aliceToken: 401,
		"Bearer " + w.aliceToken[:len(w.aliceToken)-1]: 401, "Bearer gpt_" + strings.Repeat("a", 64): 401, "Bearer gpt__" + strings.Repeat("a", 64): 401,
		"Bearer " + strings.Replace(w.aliceToken, "gpk_", "gpk_0", 1): 401, "Bearer " + api.HashToken(w.aliceToken): 401,
	} {
		if a := w.call("", "GET", "/v1/whoami", "", "Authorization", header); a.status != want {
			t.Errorf("%q: got %d, want %d", header, a.status, want)
		}
	}
}

// While alice's tasks run, no response to bob mentions her.
func TestIsolation(t *testing.T) {
	w := start(t, options{})
	secret := apitype.TaskSpec{Name: "alice-name", GPUs: "1/7", Command: []string{"alice-command"}, Env: []string{"KEY=alice-env"}}
	running := w.running(w.alice, secret)
	l := w.held(w.alice, apitype.LeaseSpec{Name: "alice-lease", GPUs: "1"})
	for _, path := range []string{"/v1/tasks", "/v1/tasks?tenant=alice", "/v1/leases", "/v1/gpus", "/v1/map", "/v1/hosts", "/v1/pools", "/v1/tenants", "/v1/whoami"} {
		a := w.call(w.bobToken, "GET", path, "")
		for _, trace := range []string{"alice", "MIG-"} {
			if a.status != 200 || strings.Contains(a.body, trace) {
				t.Errorf("GET %s as bob: %d, and %q is in %s", path, a.status, trace, a.body)
			}
		}
	}
	w.poll("alice sees her slices' utilisation", func() bool {
		n := 0
		for _, g := range all(t, w.alice.GPUs(t.Context(), gpuQuery())) {
			if len(g.Holders) > 0 && g.Holders[0].Slice.Use != nil {
				n++
			}
		}
		return n == 2
	})
	taken := 0
	for _, g := range all(t, w.bob.GPUs(t.Context(), gpuQuery())) {
		for _, h := range g.Holders {
			taken++
			if h.Task != 0 || h.Phase != "taken" || h.Slice.Device != "" || h.Slice.Use != nil || h.Slice.Text == "" {
				t.Errorf("bob sees %+v of another tenant's slice", h)
			}
		}
	}
	if taken != 2 {
		t.Errorf("bob sees %d taken slices, want 2", taken)
	}
	for _, path := range []string{fmt.Sprintf("/v1/tasks/%d", running.ID), fmt.Sprintf("/v1/tasks/%d/explain", running.ID), "/v1/tasks"} {
		for _, token := range []string{w.aliceToken, w.adminToken} {
			if a := w.call(token, "GET", path, ""); strings.Contains(a.body, "alice-env") || !strings.Contains(a.body, "alice-command") {
				t.Errorf("GET %s shows the environment, or not the command: %s", path, a.body)
			}
		}
	}
	tenants, err := w.alice.Tenants(t.Context())
	ok(t, err)
	if len(tenants) != 1 || tenants[0].Name != "alice" || tenants[0].Running != 2 {
		t.Errorf("alice sees tenants %+v, want herself with two running", tenants)
	}
	if !slices.ContainsFunc(all(t, w.alice.GPUs(t.Context(), gpuQuery())), func(g apitype.GPU) bool {
		return len(g.Holders) == 1 && g.Holders[0].Task == l.ID && g.Holders[0].Name == "alice-lease" && g.Holders[0].Slice.Device == l.Devices[0]
	}) {
		t.Errorf("alice does not see her own lease on a GPU")
	}
}
