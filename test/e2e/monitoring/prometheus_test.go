package monitoring

import (
	"bytes"
	"context"
	"encoding/json"
	"fmt"
	"io"
	"net/http"
	"net/http/httptest"
	"net/url"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"strings"
	"sync"
	"syscall"
	"testing"
	"time"

	"github.com/gpupool/gpupool/client"
	"github.com/gpupool/gpupool/client/apitype"
	"github.com/gpupool/gpupool/internal/server/datadir"
	"github.com/gpupool/gpupool/internal/site/hosttest"
	"github.com/gpupool/gpupool/test/harness"
)

// monitoredServer is a server with a real Prometheus and Alertmanager, which sends its alerts to the test. Scrapes and
// evaluations run every second, and the rules' durations are shortened to seconds. TestPromtool in
// internal/server/metrics checks the real durations.
type monitoredServer struct {
	*harness.Server
	dir    string
	prom   string // address
	client *client.Client

	mu        sync.Mutex
	active    map[string]bool // by label set: whether its last notification was "firing"
	everFired map[string]bool // by alert name
}

// Every dashboard query returns data, and every alert fires when provoked, reaches Alertmanager and resolves.
func TestAlertsAndDashboards(t *testing.T) {
	hosttest.Long(t)
	t.Parallel()
	hosttest.RequirePrograms(t, "prometheus", "prometheus-alertmanager")
	ctx, cancel := context.WithTimeout(t.Context(), 8*time.Minute)
	defer cancel()
	s := newMonitoredServer(t, "2x4xH100-80GB")
	s.writeConfig("alerts: {journal_above: 1us, carves_failed_above: 0, overdue_above: 1s}\nagent: {cpu_below: 0.01%, memory_below: 1MiB}\n")
	s.Start()
	s.client = s.Ready(ctx)
	s.startMonitoring(ctx)

	s.awaitFiring("GpupoolUtilisationLow") // nothing runs yet
	load, stopLoad := context.WithCancel(ctx)
	defer stopLoad()
	loaded := s.load(load)
	s.lend(ctx)
	s.saturate(ctx)
	s.injectFaults(ctx)
	s.awaitFiring("GpupoolJournalSlow", "GpupoolCostsCPU", "GpupoolCostsMemory")
	// The load in pool a can keep a woken task waiting for longer than the dashboards look back. Pool b is empty now.
	moved := s.parkAndWake(load, "b")
	s.MustRun("quota", "set", "team/vision", "--limit", "4", "--guarantee", "0.1")
	s.checkDashboards(ctx, "gpus.json", "pools.json", "savings.json", "tenants.json")
	stopLoad()
	<-loaded
	<-moved

	s.writeConfig("tenants: [{name: a, limit_gpus: two}]\n") // It also lacks the thresholds, which only a restart changes.
	s.Signal(syscall.SIGHUP)
	s.awaitFiring("GpupoolConfigRefused", "GpupoolRestartNeeded")

	s.StopWith(syscall.SIGKILL)
	s.awaitFiring("GpupoolNoLeader")
	s.writeConfig("alerts: {journal_above: 60s, utilisation_below: 0%}\nagent: {cpu_below: 100%, memory_below: 100GiB}\n") // thresholds that nothing reaches
	s.Start()
	s.client = s.Ready(ctx)
	s.awaitResolved("GpupoolConfigRefused", "GpupoolRestartNeeded", "GpupoolNoLeader", "GpupoolJournalSlow", "GpupoolCostsCPU", "GpupoolCostsMemory", "GpupoolUtilisationLow")
	s.allFired()
}

// newMonitoredServer prepares the server without starting it.
func newMonitoredServer(t *testing.T, shape string) *monitoredServer {
	t.Helper()
	dir := t.TempDir()
	server := &harness.Server{T: t, Data: filepath.Join(dir, "data"), GPUs: shape, Flags: []string{"--config", filepath.Join(dir, "gpupool.yaml")}}
	server.Env = []string{"TMPDIR=" + dir} // A killed worker leaves temporary files.
	return &monitoredServer{Server: server, dir: dir, active: map[string]bool{}, everFired: map[string]bool{}}
}

// The models' alert and dashboard work too. One model gets constant requests, with SLOs that it cannot meet.
func TestModelAlertsAndDashboards(t *testing.T) {
	hosttest.Long(t)
	t.Parallel()
	hosttest.RequirePrograms(t, "prometheus", "prometheus-alertmanager")
	program, file := hosttest.LanguageModel(t)
	ctx, cancel := context.WithTimeout(t.Context(), 5*time.Minute)
	defer cancel()
	s := newMonitoredServer(t, "1xH100-80GB")
	s.write("gpupool.yaml", "")
	s.Start()
	s.client = s.Ready(ctx)
	s.startMonitoring(ctx)
	served := apitype.ModelSpec{Name: "model-0", Engine: "llama.cpp", FirstToken: "1ms", NextToken: "1ms",
		Command: []string{program, "-m", file, "--port", "$PORT"}}
	s.MustRun("run", "-d", "sleep", "600")
	_, err := s.client.PutModel(ctx, served)
	harness.Must(t, err)
	_, err = s.client.ChatCompletion(ctx, map[string]any{"model": "model-0", "messages": []map[string]string{{"role": "user", "content": "Hello."}}})
	if err == nil || !strings.Contains(err.Error(), "has no GPU") {
		t.Fatalf("while a job holds the only GPU, a request gets %v", err)
	}
	s.awaitFiring(jobsAlert)
	s.MustRun("cancel", "--wait", "1")
	loadCtx, end := context.WithCancel(ctx)
	var requests sync.WaitGroup
	requests.Go(func() {
		request := map[string]any{"model": "model-0", "stream": true, "max_tokens": 8, "messages": []map[string]string{{"role": "user", "content": "Hello."}}}
		for loadCtx.Err() == nil {
			if body, err := s.client.ChatCompletion(loadCtx, request); err == nil { // Without answers the alert does not fire.
				_, _ = io.Copy(io.Discard, body)
				_ = body.Close()
			}
		}
	})
	_, err = s.client.PutModel(ctx, apitype.ModelSpec{Name: "broken", GPUs: "0", Pinned: true, Command: []string{"false"}})
	harness.Must(t, err)
	requests.Go(func() {
		for ; loadCtx.Err() == nil; time.Sleep(time.Second) {
			s.Run("models", "load", "broken") // Each load ends the backoff.
		}
	})
	defer requests.Wait()
	defer end()
	_, err = s.client.MakeToken(ctx, apitype.TokenSpec{Role: "inference", ExpiresIn: "24h"})
	harness.Must(t, err)
	s.awaitFiring("GpupoolModelsLate") // It has answered, so a change is a rollout.
	served.Command = append(served.Command, "--no-such-flag")
	_, err = s.client.PutModel(ctx, served)
	harness.Must(t, err)
	s.awaitFiring(strings.Fields(modelAlerts)...)
	s.checkDashboards(ctx, modelsBoard, "savings.json")
}

// The alerts and the dashboard that need a served model.
const (
	modelAlerts = "GpupoolModelsLate GpupoolModelRequestsBad GpupoolKeyExpiresSoon GpupoolEnginesFail GpupoolModelLacksCopies GpupoolRolloutFailed"
	jobsAlert   = "GpupoolModelBlockedByJobs"
	modelsBoard = "models.json"
)

// writeConfig writes the server's configuration: two pools, of which b borrows from a.
func (s *monitoredServer) writeConfig(more string) {
	s.write("gpupool.yaml", `pools:
  - {name: a, hosts: [fake-0001], mode: dynamic}
  - {name: b, hosts: [fake-0002], mode: dynamic, borrow_from: [a], ask_for_more_at: 1}
queue: {min_runtime: 0s}
elastic: {scan_every: 500ms, cooldown: 1s, guard: {moves_per_hour: 0, slowdown: 0%, failed_moves: 0%, failed_carves: 0}}
process: {default_user: `+harness.OwnUser()+"}\n"+more)
}

func (s *monitoredServer) write(name, text string) string {
	s.T.Helper()
	path := filepath.Join(s.dir, name)
	if err := os.WriteFile(path, []byte(text), 0o600); err != nil {
		s.T.Fatal(err)
	}
	return path
}

// startMonitoring starts Prometheus, Alertmanager and the webhook receiver.
func (s *monitoredServer) startMonitoring(ctx context.Context) {
	s.T.Helper()
	receiver := httptest.NewServer(http.HandlerFunc(s.receiveAlerts))
	s.T.Cleanup(receiver.Close)
	am := hosttest.FreeAddress(s.T)
	s.prom = hosttest.FreeAddress(s.T)
	s.write("alertmanager.yml", `route: {receiver: us, group_by: ['...'], group_wait: 0s, group_interval: 1s, repeat_interval: 1h}
receivers:
  - name: us
    webhook_configs: [{url: "`+receiver.URL+`", send_resolved: true}]
`)
	rules, err := os.ReadFile("../../../deploy/prometheus/gpupool.rules.yml")
	if err != nil {
		s.T.Fatal(err)
	}
	quick := regexp.MustCompile(`for: \d+[mh]`).ReplaceAllString(string(rules), "for: 1s")
	quick = regexp.MustCompile(`\[\d+[mh]\]`).ReplaceAllString(quick, "[12s]")
	s.write("gpupool.rules.yml", quick)
	token, err := os.ReadFile(filepath.Join(s.Data, datadir.MetricsToken))
	if err != nil {
		s.T.Fatal(err)
	}
	s.write("prometheus.yml", `global: {scrape_interval: 1s, evaluation_interval: 1s}
rule_files: [gpupool.rules.yml]
alerting: {alertmanagers: [{static_configs: [{targets: ["`+am+`"]}]}]}
scrape_configs:
  - job_name: gpupool
    static_configs: [{targets: ["`+s.Addr+`"]}]
    authorization: {credentials: "`+strings.TrimSpace(string(token))+`"}
`)
	s.run(ctx, "prometheus-alertmanager", "--config.file", "alertmanager.yml", "--storage.path", "am", "--web.listen-address", am, "--cluster.listen-address=")
	s.run(ctx, "prometheus", "--config.file", "prometheus.yml", "--storage.tsdb.path", "tsdb", "--web.listen-address", s.prom)
	s.poll("all targets are up", func() bool { return s.countSeries("up == 1") == 1 && s.countSeries("up == 0") == 0 })
}

// run starts a program and ends it with the test.
func (s *monitoredServer) run(ctx context.Context, name string, args ...string) {
	s.T.Helper()
	var output bytes.Buffer
	cmd := exec.CommandContext(ctx, name, args...)
	cmd.Dir, cmd.Stderr = s.dir, &output
	if err := cmd.Start(); err != nil {
		s.T.Fatal(err)
	}
	s.T.Cleanup(func() {
		cmd.Process.Kill() //nolint:errcheck // it may be gone already
		cmd.Wait()         //nolint:errcheck // killed
		if s.T.Failed() {
			s.T.Logf("%s said:\n%s", name, output.String())
		}
	})
}

// receiveAlerts is Alertmanager's webhook.
func (s *monitoredServer) receiveAlerts(_ http.ResponseWriter, r *http.Request) {
	var output struct {
		Alerts []struct {
			Status              string
			Labels, Annotations map[string]string
		}
	}
	if err := json.NewDecoder(r.Body).Decode(&output); err != nil {
		s.T.Errorf("invalid notification from Alertmanager: %v", err)
		return
	}
	s.mu.Lock()
	defer s.mu.Unlock()
	for _, a := range output.Alerts {
		key := a.Labels["alertname"]
		if a.Annotations["summary"] == "" || a.Annotations["runbook_url"] == "" || strings.Contains(a.Annotations["summary"], "error") {
			s.T.Errorf("%s says %v", key, a.Annotations)
		}
		s.everFired[key] = s.everFired[key] || a.Status == "firing"
		delete(a.Labels, "severity")
		s.active[fmt.Sprint(a.Labels)] = a.Status == "firing"
	}
}

// firing reports whether Alertmanager's last notification of any alert with that name was "firing".
func (s *monitoredServer) firing(name string) bool {
	s.mu.Lock()
	defer s.mu.Unlock()
	for labels, on := range s.active {
		if on && strings.Contains(labels, "alertname:"+name+" ") {
			return true
		}
	}
	return false
}

func (s *monitoredServer) awaitFiring(names ...string) {
	s.T.Helper()
	for _, n := range names {
		s.poll(n+" fires and is delivered", func() bool { return s.firing(n) })
	}
}

func (s *monitoredServer) awaitResolved(names ...string) {
	s.T.Helper()
	for _, n := range names {
		s.poll(n+" resolves", func() bool { return !s.firing(n) })
	}
}

// allFired checks that no alert of the rules was left out.
func (s *monitoredServer) allFired() {
	s.T.Helper()
	rules, err := os.ReadFile("../../../deploy/prometheus/gpupool.rules.yml")
	if err != nil {
		s.T.Fatal(err)
	}
	s.mu.Lock()
	defer s.mu.Unlock()
	for _, m := range regexp.MustCompile(`- alert: (\w+)`).FindAllStringSubmatch(string(rules), -1) {
		switch m[1] {
		case "GpupoolCertificateExpiresSoon": // This server has no TLS. TestExpiringCertificate checks the metric.
			continue
		case "GpupoolCredentialsRefused": // It is not on Kubernetes. TestKubernetesRecreatedAccount checks the metric.
			continue
		}
		if !s.everFired[m[1]] && !strings.Contains(modelAlerts, m[1]) && m[1] != jobsAlert {
			s.T.Errorf("alert %s never fired in this test", m[1])
		}
	}
}

func (s *monitoredServer) poll(what string, done func() bool) {
	s.T.Helper()
	if !harness.Poll(s.T.Context(), done) {
		s.mu.Lock()
		defer s.mu.Unlock()
		s.T.Fatalf("timed out waiting until %s; Alertmanager has sent %v", what, s.active)
	}
}

// countSeries returns the number of series in a query's result that are not NaN.
func (s *monitoredServer) countSeries(query string) int {
	req, err := http.NewRequestWithContext(context.Background(), http.MethodGet, "http://"+s.prom+"/api/v1/query?query="+url.QueryEscape(query), http.NoBody)
	if err != nil {
		return 0
	}
	res, err := http.DefaultClient.Do(req)
	if err != nil {
		return 0 // it is not up yet
	}
	defer res.Body.Close()
	b, _ := io.ReadAll(res.Body)
	var out struct {
		Error string
		Data  struct {
			Result []struct{ Value [2]any }
		}
	}
	if err := json.Unmarshal(b, &out); err != nil || out.Error != "" {
		s.T.Logf("%s: %v %s", query, err, out.Error)
		return 0
	}
	n := 0
	for _, r := range out.Data.Result {
		if r.Value[1] != "NaN" {
			n++
		}
	}
	return n
}

func (s *monitoredServer) submit(ctx context.Context, x apitype.TaskSpec) uint64 {
	s.T.Helper()
	if x.Command == nil {
		x.Command = []string{"sleep", "600"}
	}
	t, err := s.client.Submit(ctx, x, "")
	if err != nil {
		s.T.Fatal(err)
	}
	return t.ID
}

func (s *monitoredServer) state(ctx context.Context, id uint64) string {
	t, err := s.client.Task(ctx, id)
	if err != nil {
		return err.Error()
	}
	return t.State
}

func (s *monitoredServer) awaitState(ctx context.Context, id uint64, state string) {
	s.T.Helper()
	s.poll(fmt.Sprintf("task %d is %s", id, state), func() bool { return s.state(ctx, id) == state })
}

func (s *monitoredServer) cancel(ctx context.Context, ids ...uint64) {
	s.T.Helper()
	for _, id := range ids {
		if _, err := s.client.Cancel(ctx, id); err != nil {
			s.T.Fatal(err)
		}
	}
}

// load generates activity until ctx ends: short tasks of two tenants, half of which fail, a task that is parked
// and woken, and rejected submissions.
func (s *monitoredServer) load(ctx context.Context) (done chan struct{}) {
	s.T.Helper()
	for name, spec := range map[string]apitype.TenantSpec{"ann": {LimitGPUs: 8, Guarantee: 0.1}, "bob": {LimitGPUs: 8}, "eve": {Guarantee: 2}} {
		if _, err := s.client.PutTenant(ctx, name, spec); err != nil {
			s.T.Fatal(err)
		}
	}
	s.writeDataFile("fake-load", "* 0.95 0.5\n")
	moved := s.parkAndWake(ctx, "a")
	done = make(chan struct{})
	go func() {
		defer close(done)
		defer func() { <-moved }()
		for i := 0; ctx.Err() == nil; i++ {
			code := fmt.Sprintf("exit %d", i%2)
			for _, tenant := range []string{"ann", "bob"} { // A rejection counts as activity too.
				s.client.Submit(ctx, apitype.TaskSpec{Tenant: tenant, Pool: "a", GPUs: "1g.10gb", Class: "inference", Priority: "high", Command: []string{"sh", "-c", code}}, "") //nolint:errcheck // see above
			}
			s.client.Submit(ctx, apitype.TaskSpec{Tenant: "bob", Pool: "a", GPUs: "64", Command: []string{"true"}}, "") //nolint:errcheck // it is to be refused
			select {
			case <-ctx.Done():
			case <-time.After(time.Second):
			}
		}
	}()
	return done
}

// parkAndWake submits a task, and parks and wakes it in turn until ctx ends.
func (s *monitoredServer) parkAndWake(ctx context.Context, pool string) (done chan struct{}) {
	s.T.Helper()
	sleeper := s.submit(ctx, apitype.TaskSpec{Tenant: "ann", Pool: pool, GPUs: "1", Class: "interactive", OnIdle: "keep", NoPreempt: true})
	done = make(chan struct{})
	go func() {
		defer close(done)
		for i := 0; ctx.Err() == nil; i++ {
			if i%2 == 0 {
				s.client.Act(ctx, sleeper, "park") //nolint:errcheck // it may not have woken yet
			} else {
				s.client.Act(ctx, sleeper, "wake") //nolint:errcheck // it may not be parked yet
			}
			select {
			case <-ctx.Done():
			case <-time.After(time.Second):
			}
		}
	}()
	return done
}

func (s *monitoredServer) writeDataFile(name, text string) {
	s.T.Helper()
	if err := os.WriteFile(filepath.Join(s.Data, name), []byte(text), 0o600); err != nil {
		s.T.Fatal(err)
	}
}

// lend makes pool b borrow GPUs from a, and a reclaim them.
func (s *monitoredServer) lend(ctx context.Context) {
	s.T.Helper()
	var all []uint64
	for range 6 { // four fit, two more wait, which is beyond ask_for_more_at
		all = append(all, s.submit(ctx, apitype.TaskSpec{Tenant: "bob", Pool: "b", GPUs: "1", Grace: "1s"}))
	}
	s.poll("a GPU of a is lent to b", func() bool { return s.countSeries(`gpupool_lent_gpus{lender="a", borrower="b"} > 0`) == 1 })
	for range 4 {
		all = append(all, s.submit(ctx, apitype.TaskSpec{Tenant: "ann", Pool: "a", GPUs: "1", Priority: "high"}))
	}
	s.poll("the loan is reclaimed", func() bool { return s.countSeries(`gpupool_loan_return_seconds_total > 0`) == 1 })
	s.awaitResolved("GpupoolUtilisationLow")
	s.cancel(ctx, all...)
}

// saturate fills both pools with non-preemptible tasks, and queues more behind them.
func (s *monitoredServer) saturate(ctx context.Context) {
	s.T.Helper()
	var all []uint64
	for range 8 { // Otherwise b would borrow from a.
		all = append(all, s.submit(ctx, apitype.TaskSpec{Tenant: "bob", Pool: "a", GPUs: "1", Priority: "high", NoPreempt: true}))
	}
	for range 4 {
		all = append(all, s.submit(ctx, apitype.TaskSpec{Tenant: "ann", Pool: "b", GPUs: "1", Priority: "high", NoPreempt: true}))
	}
	// While earlier tasks are still ending, fair share would give their GPUs to the next tenant.
	s.poll("a long-running task holds a GPU of b", func() bool { return s.state(ctx, all[8]) == "running" })
	for range 7 {
		all = append(all, s.submit(ctx, apitype.TaskSpec{Tenant: "eve", Pool: "b", GPUs: "4", TTL: "80s", NoPreempt: true}))
	}
	s.awaitFiring("GpupoolTasksWaiting", "GpupoolQuotaStarved", "GpupoolWaitNearsTTL")
	for _, id := range all {
		s.client.Cancel(ctx, id) //nolint:errcheck // some have expired by now
	}
	s.awaitResolved("GpupoolTasksWaiting", "GpupoolQuotaStarved", "GpupoolWaitNearsTTL")
}

// injectFaults injects one fault after another, and checks that its alert fires and resolves.
func (s *monitoredServer) injectFaults(ctx context.Context) {
	s.T.Helper()
	id := s.submit(ctx, apitype.TaskSpec{Tenant: "bob", Pool: "b", GPUs: "1"})
	s.awaitState(ctx, id, "running")
	s.writeDataFile("fake-faults", "free\n")
	s.cancel(ctx, id)
	s.awaitFiring("GpupoolSlicesOverdue")
	s.writeDataFile("fake-faults", "")
	s.awaitResolved("GpupoolSlicesOverdue")

	s.writeDataFile("fake-faults", "carve\n")
	id = s.submit(ctx, apitype.TaskSpec{Tenant: "bob", Pool: "b", GPUs: "1"})
	s.awaitFiring("GpupoolCarvesFail")
	s.writeDataFile("fake-faults", "")
	s.awaitResolved("GpupoolCarvesFail")
	s.cancel(ctx, id)

	gpu := ""
	for g, err := range s.client.GPUs(ctx, client.GPUQuery{Pool: "b"}) {
		if err != nil {
			s.T.Fatal(err)
		}
		gpu = g.ID
	}
	s.writeDataFile("fake-faults", "lose "+gpu+"\n")
	s.awaitFiring("GpupoolGPUUnhealthy")
	s.writeDataFile("fake-faults", "")
	s.awaitResolved("GpupoolGPUUnhealthy")

	s.writeDataFile("fake-faults", "drain "+gpu+" XID 48\nxid "+gpu+" 31\n")
	s.awaitFiring("GpupoolGPUSetAside")
	s.writeDataFile("fake-faults", "")
	s.awaitResolved("GpupoolGPUSetAside")

	for _, x := range []struct {
		mode string
		then func(...string)
	}{{"static", s.awaitFiring}, {"dynamic", s.awaitResolved}} {
		if _, err := s.client.SetMode(ctx, "b", x.mode); err != nil {
			s.T.Fatal(err)
		}
		x.then("GpupoolFellBack")
	}
}

// checkDashboards requires data for every query of the named dashboards.
func (s *monitoredServer) checkDashboards(ctx context.Context, names ...string) {
	s.T.Helper()
	if all, err := filepath.Glob("../../../deploy/grafana/*.json"); err != nil || len(all) != 5 {
		s.T.Fatalf("got dashboards %v, %v; want the five that this test covers", all, err)
	}
	queries := 0
	for _, name := range names {
		b, err := os.ReadFile("../../../deploy/grafana/" + name)
		if err != nil {
			s.T.Fatal(err)
		}
		for _, q := range queriesOf(s.T, b) {
			// The savings dashboard has panels for tasks and for models, and each test has only one of the two.
			if name == "savings.json" && strings.Contains(q, "gpupool_model_") != (names[0] == modelsBoard) {
				continue
			}
			s.poll(name+" has data for "+q, func() bool { return ctx.Err() != nil || s.countSeries(q) > 0 })
			queries++
		}
	}
	if ctx.Err() != nil {
		s.T.Fatal(ctx.Err())
	}
	s.T.Logf("%d queries of %d dashboards have data", queries, len(names))
}

// queriesOf returns a dashboard's queries, with each variable set to match everything.
func queriesOf(t testing.TB, dashboard []byte) (out []string) {
	t.Helper()
	var d struct {
		Panels []struct {
			Title   string
			Targets []struct{ Expr string }
		}
		Templating struct {
			List []struct {
				Name  string
				Query any
			}
		}
	}
	if err := json.Unmarshal(dashboard, &d); err != nil {
		t.Fatal(err)
	}
	fill := func(q string) string {
		q = strings.NewReplacer("$__rate_interval", "20s", "$__range", "1m").Replace(q)
		return regexp.MustCompile(`\$\w+`).ReplaceAllString(q, ".*")
	}
	for _, v := range d.Templating.List {
		if q, is := v.Query.(string); is && strings.HasPrefix(q, "label_values(") {
			inner := strings.TrimSuffix(strings.TrimPrefix(q, "label_values("), ")")
			at := strings.LastIndex(inner, ",")
			out = append(out, fmt.Sprintf("count by (%s) (%s)", strings.TrimSpace(inner[at+1:]), fill(inner[:at])))
		}
	}
	for _, p := range d.Panels {
		for _, x := range p.Targets {
			out = append(out, fill(x.Expr))
		}
	}
	return out
}
