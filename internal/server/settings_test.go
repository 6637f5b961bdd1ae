package server

import (
	"encoding/json"
	"fmt"
	"maps"
	"net/http"
	"net/http/httptest"
	"os"
	"reflect"
	"slices"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/gpupool/gpupool/client/apitype"
	"github.com/gpupool/gpupool/internal/core/work"
	"github.com/gpupool/gpupool/internal/server/config"
	"github.com/gpupool/gpupool/internal/server/datadir"
	"github.com/gpupool/gpupool/internal/server/loop/query"
	"github.com/gpupool/gpupool/internal/site/hosttest"
)

// listedSettings reads testdata/settings.txt: what a change of each setting does.
func listedSettings(t *testing.T) map[string]string {
	text, err := os.ReadFile("testdata/settings.txt")
	must(t, err)
	listed := map[string]string{}
	for line := range strings.Lines(string(text)) {
		if words := strings.Fields(line); len(words) >= 2 && words[0] != "#" {
			listed[words[0]] = words[1]
		}
	}
	return listed
}

// eachSetting calls visit for the leaves of a value. It gives lists one entry, and pointers a target.
func eachSetting(path, tag string, v reflect.Value, visit func(string, reflect.Value)) {
	switch kind := v.Kind(); {
	case kind == reflect.Pointer:
		v.Set(reflect.New(v.Type().Elem()))
		eachSetting(path, tag, v.Elem(), visit)
	case kind == reflect.Slice && v.Type().Elem().Kind() == reflect.Struct && path != "file.models":
		v.Set(reflect.MakeSlice(v.Type(), 1, 1))
		eachSetting(path, tag, v.Index(0), visit)
	case kind == reflect.Struct && v.Type() != reflect.TypeFor[time.Time]():
		for f, field := range v.Fields() {
			if name, _, _ := strings.Cut(f.Tag.Get(tag), ","); name != "-" {
				eachSetting(path+"."+name, tag, field, visit)
			}
		}
	default:
		visit(strings.Replace(path, "key.limits.", "key.", 1), v)
	}
}

func TestEverySettingIsListed(t *testing.T) {
	listed, found := listedSettings(t), map[string]bool{}
	note := func(path string, _ reflect.Value) { found[path] = true }
	eachSetting("file", "yaml", reflect.ValueOf(&config.Config{}).Elem(), note)
	for prefix, bodies := range map[string][]any{
		"key":    {&apitype.TokenSpec{}, &apitype.TokenUpdate{}, &apitype.Rotation{}},
		"tenant": {&apitype.TenantSpec{}},
		"pool":   {&apitype.PoolMode{}},
	} {
		for _, body := range bodies {
			eachSetting(prefix, "json", reflect.ValueOf(body).Elem(), note)
		}
	}
	for path := range found {
		if listed[path] == "" {
			t.Errorf("%s is not in testdata/settings.txt: say there what a change of it does", path)
		}
	}
	for path, kind := range listed {
		if _, hasCase := liveCases()[path]; !found[path] || hasCase != (kind == "live") {
			t.Errorf("%s is listed as %s; it exists: %t, and has a case in liveCases: %t", path, kind, found[path], hasCase)
		}
	}
}

func TestReloadNamesEachKeyThatNeedsRestart(t *testing.T) {
	for path, kind := range listedSettings(t) {
		var old, next config.Config
		eachSetting("file", "yaml", reflect.ValueOf(&old).Elem(), func(string, reflect.Value) {})
		eachSetting("file", "yaml", reflect.ValueOf(&next).Elem(), func(leaf string, v reflect.Value) {
			switch {
			case leaf != path:
			case v.Kind() == reflect.Slice:
				v.Set(reflect.MakeSlice(v.Type(), 1, 1))
			case v.Kind() == reflect.Map:
				v.Set(reflect.MakeMap(v.Type()))
				v.SetMapIndex(reflect.Zero(v.Type().Key()), reflect.Zero(v.Type().Elem()))
			case v.Kind() == reflect.Bool:
				v.SetBool(true)
			case v.Kind() == reflect.String:
				v.SetString("x")
			default:
				v.Set(reflect.ValueOf(1).Convert(v.Type()))
			}
		})
		keys := old.NeedsRestart(next)
		if named := len(keys) == 1 && strings.HasPrefix(path, "file."+keys[0]); named != (kind == "restart") {
			t.Errorf("%s is listed as %s, and a reload names %v", path, kind, keys)
		}
	}
}

// liveCases has two values for each live setting, as a body of the API or as keys of the file's tenant.
func liveCases() map[string][2]string {
	return map[string][2]string{
		"key.models":              {`{"models":["a"]}`, `{"models":["b"]}`},
		"key.requests_per_minute": {`{"requests_per_minute":2}`, `{"requests_per_minute":0}`},
		"pool.mode":               {`{"mode":"static"}`, `{"mode":"dynamic"}`},

		"tenant.limit_gpus":        {`{"limit_gpus":1}`, `{}`},
		"tenant.guarantee_gpus":    {`{"guarantee_gpus":4}`, `{}`},
		"tenant.max_waiting":       {`{"max_waiting":1}`, `{}`},
		"tenant.max_running":       {`{"max_running":1}`, `{}`},
		"tenant.weight":            {`{"weight":100}`, `{"weight":0.01}`},
		"tenant.limits.gpu_models": {`{"limits":{"gpu_models":{"*":1}}}`, `{"limits":{}}`},
		"tenant.limits.cpus":       {`{"limits":{"cpus":1}}`, `{"limits":{}}`},
		"tenant.limits.memory_mib": {`{"limits":{"memory_mib":1024}}`, `{"limits":{}}`},

		"file.tenants.limit_gpus":     {"limit_gpus: 1", ""},
		"file.tenants.guarantee_gpus": {"guarantee_gpus: 4", ""},
		"file.tenants.max_waiting":    {"max_waiting: 1", ""},
		"file.tenants.max_running":    {"max_running: 1", ""},
		"file.tenants.weight":         {"weight: 100", "weight: 0.01"},
		"file.tenants.limit_models":   {"limit_models: {H100: 1}", ""},
		"file.tenants.limit_cpus":     {"limit_cpus: 1", ""},
		"file.tenants.limit_memory":   {"limit_memory: 1GiB", ""},
		"file.tenants.namespaces":     {"namespaces: [dev]", ""},

		"file.teams.members":        {"members: [team], limit_gpus: 1", "members: [], limit_gpus: 1"},
		"file.teams.limit_gpus":     {"members: [team], limit_gpus: 1", "members: [team]"},
		"file.teams.guarantee_gpus": {"members: [team], guarantee_gpus: 4", "members: [team]"},
		"file.teams.max_running":    {"members: [team], max_running: 1", "members: [team]"},
		"file.teams.weight":         {"members: [team], weight: 100", "members: [team], weight: 0.01"},
		"file.teams.limit_models":   {"members: [team], limit_models: {H100: 1}", "members: [team]"},
		"file.teams.limit_cpus":     {"members: [team], limit_cpus: 1", "members: [team]"},
		"file.teams.limit_memory":   {"members: [team], limit_memory: 1GiB", "members: [team]"},
	}
}

// TestLiveSettings changes each live setting in both directions while it is in use. Clients must then get what they do
// from a server that started with the new value.
func TestLiveSettings(t *testing.T) {
	hosttest.Long(t)
	cases := liveCases()
	for _, setting := range slices.Sorted(maps.Keys(cases)) {
		t.Run(setting, func(t *testing.T) {
			a, b := cases[setting][0], cases[setting][1]
			fresh := map[string]string{a: outcome(t, setting, a, a), b: outcome(t, setting, b, b)}
			if fresh[a] == fresh[b] {
				t.Errorf("the probe does not tell %s from %s:\n%s", a, b, fresh[a])
			}
			for from, to := range map[string]string{a: b, b: a} {
				if got := outcome(t, setting, from, to); got != fresh[to] {
					t.Errorf("from %s to %s, clients get\n%s\nand from a new server\n%s", from, to, got, fresh[to])
				}
			}
		})
	}
}

// user calls a server's API in the test's process.
type user struct {
	t       *testing.T
	handler http.Handler
	token   string
}

func (u user) call(method, path, body string) *httptest.ResponseRecorder {
	r := httptest.NewRequestWithContext(u.t.Context(), method, path, strings.NewReader(body))
	r.Header = http.Header{"Authorization": {"Bearer " + u.token}, "Content-Type": {"application/json"}}
	w := httptest.NewRecorder()
	u.handler.ServeHTTP(w, r)
	synctest.Wait()
	return w
}

func (u user) must(method, path, body string) []byte {
	u.t.Helper()
	w := u.call(method, path, body)
	if w.Code >= http.StatusMultipleChoices {
		u.t.Fatalf("%s %s: %d %s", method, path, w.Code, w.Body)
	}
	return w.Body.Bytes()
}

func (u user) submit(tenant, gpus string) int {
	defer time.Sleep(5 * time.Second)
	return u.call(http.MethodPost, "/v1/tasks", `{"tenant":"`+tenant+`","gpus":"`+gpus+`","cpus":1,"memory":"1GiB","command":["10h"]}`).Code
}

func (u user) chat(model string) int {
	return u.call(http.MethodPost, "/v1/chat/completions", `{"model":"`+model+`","messages":[]}`).Code
}

// outcome starts a server with one value of a setting, uses it, changes it, and returns what clients then get.
func outcome(t *testing.T, setting, from, to string) (got string) {
	kind, _, _ := strings.Cut(setting, ".")
	file := func(value string) config.Config {
		text := "models: [{name: a, command: [x], gpus: 0, wait_timeout: 1s}, {name: b, command: [x], gpus: 0, wait_timeout: 1s}]"
		if kind != "key" {
			text = ""
		}
		if kind == "file" {
			text = "tenants: [{name: team, " + value + "}]"
		}
		if strings.HasPrefix(setting, "file.teams.") {
			text = "tenants: [{name: team}]\nteams: [{name: lab, " + value + "}]"
		}
		c, err := config.Parse("settings", []byte(text+"\nqueue: {min_runtime: 10s}\naudit: {keep: false}")) // See withLeaderOf.
		must(t, err)
		return c
	}
	withLeaderOf(t, file(from), "4xH100-80GB", func(t *testing.T, s leader) {
		token, err := os.ReadFile(s.opts.Config.DataPath(datadir.AdminToken))
		must(t, err)
		admin := user{t, s.handler(s.loop), strings.TrimSpace(string(token))}
		admin.must(http.MethodPut, "/v1/tenants/other", "{}")
		if kind != "file" {
			admin.must(http.MethodPut, "/v1/tenants/team", "{}")
		}
		var key apitype.NewToken
		must(t, json.Unmarshal(admin.must(http.MethodPost, "/v1/tokens", `{"role":"inference","tenant":"team"}`), &key))
		app := user{t, admin.handler, key.Token}
		set := map[string]func(string){
			"key":    func(v string) { admin.must(http.MethodPost, "/v1/tokens/"+key.ID+"/update", v) },
			"tenant": func(v string) { admin.must(http.MethodPut, "/v1/tenants/team", v) },
			"pool":   func(v string) { admin.must(http.MethodPut, "/v1/pools/default/mode", v) },
			"file":   func(v string) { must(t, s.apply(t.Context(), file(v))) },
		}[kind]
		if kind != "file" {
			set(from)
		}
		if kind == "key" {
			app.chat("a")
			time.Sleep(time.Minute) // That request no longer counts against a rate.
		} else {
			admin.submit("team", "1")
		}
		if from != to {
			set(to)
		}
		if kind == "key" {
			got = fmt.Sprint(app.chat("none"), app.chat("none"), app.chat("none"), app.chat("a"), app.chat("b"))
		} else {
			got = probeTasks(admin, s)
		}
	})
	return got
}

// probeTasks lets two tenants compete for the GPUs, and describes what each gets.
func probeTasks(admin user, s leader) string {
	var out strings.Builder
	for _, tenant := range []string{"other", "other", "team", "team", "other", "team"} {
		fmt.Fprint(&out, admin.submit(tenant, "1"), " ")
	}
	fmt.Fprintln(&out, admin.submit("other", "1/7"), "; namespace dev is of", s.loop.TenantOf("dev"))
	for _, ends := range []work.TaskID{0, 2, 3, 6} {
		if ends != 0 {
			admin.call(http.MethodDelete, fmt.Sprint("/v1/tasks/", ends), "")
		}
		time.Sleep(40 * time.Second) // for min_runtime and a grace period
		for _, task := range s.loop.Tasks(query.Scope{All: true}, query.TaskFilter{}, 0, 100) {
			fmt.Fprint(&out, task.ID, ":", task.State, " ")
		}
		for _, tenant := range s.loop.Tenants(query.Scope{All: true}, "") {
			fmt.Fprint(&out, tenant.Name, "=", tenant.HeldGPUs, " ")
		}
		out.WriteString("\n")
	}
	return out.String()
}

func TestRefusedPoolIsKept(t *testing.T) {
	c := config.Default()
	c.Pools = []config.Pool{{Name: "b", Mode: "dynamic", BorrowFrom: []string{"a", "new"}}}
	c.Refused = config.Refusals{{List: "pools", Name: "a", Err: os.ErrInvalid}, {List: "pools", Name: "new", Err: os.ErrInvalid}}
	got := poolsToSet(c, []work.Pool{{Name: "b", ConfigPosition: 2}, {Name: "a", ConfigPosition: 1, LendGPUs: 3}, {Name: "gone", ConfigPosition: work.PoolRemoved}})
	if len(got) != 2 || got[0].LendGPUs != 3 || !slices.Equal(got[1].BorrowFrom, []string{"a"}) {
		t.Errorf("got %+v", got)
	}
}
