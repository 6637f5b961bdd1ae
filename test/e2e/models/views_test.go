package models

import (
	"cmp"
	"io"
	"maps"
	"net/http"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"

	"github.com/gpupool/gpupool/client"
	"github.com/gpupool/gpupool/internal/models/modelfile/modelfiletest"
	"github.com/gpupool/gpupool/internal/site/hosttest"
	"github.com/gpupool/gpupool/internal/site/unittest"
	"github.com/gpupool/gpupool/test/harness"
)

// viewedMachine is a kind of machine that the NVML mock can be.
type viewedMachine struct {
	mock    string
	exclude bool   // the server excludes the last GPU
	fault   string // a line for the mock, once work runs
}

func viewedMachines() map[string]viewedMachine {
	const mixed = "gpu 2 A100-80GB\ngpu 2 RTX-4090"
	all := map[string]viewedMachine{
		"mixed":               {mock: mixed},
		"mixed MIG modes":     {mock: "gpu 4 A100-80GB\nmig 2 on\nmig 3 on"},
		"an excluded card":    {mock: "gpu 3 A100-80GB\ngpu 1 T4", exclude: true},
		"a lost GPU":          {mock: mixed, fault: "lost 3"},
		"lost from the start": {mock: "gpu 4 H100-80GB\nlost 3"},
	}
	for board := range strings.FieldsSeq("L40S A10 T4 V100-32GB RTX-4090 GB10") {
		all[board] = viewedMachine{mock: "gpu 3 " + board}
	}
	for board := range strings.FieldsSeq("A100-40GB A100-80GB A30 H100-80GB H100-NVL H200-141GB B200-180GB RTX-PRO-6000") {
		all[board+" MIG off"] = viewedMachine{mock: "gpu 3 " + board}
		all[board+" MIG on"] = viewedMachine{mock: "gpu 3 " + board + "\nmig all on"}
		all[board+" unprivileged"] = viewedMachine{mock: "gpu 3 " + board + "\nroot no"}
	}
	return all
}

// readingCommands change nothing. Task 1 runs, and m is a model.
const readingCommands = `ps; ps -a; queue; show 1; logs 1; gpus; hosts; pools; book; top --once; events; lease; secrets --tenant default
	tenants; quota; tokens; report; audit; ray status; version; config
	models; models show m; models history m; models logs m; models export; models files; models requests; models usage
	slurm sinfo; slurm squeue; slurm sacct; slurm scontrol show job 1; slurm scontrol show node; slurm scontrol show partition`

// TestEveryViewOnEveryMachine reads twice, because some views keep state from one reading to the next.
func TestEveryViewOnEveryMachine(t *testing.T) {
	t.Parallel()
	for name, machine := range viewedMachines() {
		t.Run(name, func(t *testing.T) {
			if name != "mixed" {
				hosttest.Long(t)
			}
			t.Parallel()
			s := machine.serveWithWork(t)
			routes := s.readingRoutes()
			for range 2 {
				for _, route := range routes {
					s.readRoute(route)
				}
				for _, command := range strings.FieldsFunc(readingCommands, func(r rune) bool { return r == ';' || r == '\n' }) {
					if got := s.run(strings.Fields(command)...); got.Code != 0 || strings.Contains(got.Output(), "%!") {
						t.Errorf("gpupool %s: %s", command, got)
					}
				}
				s.progressed()
			}
			unittest.Contains(t, "/metrics", s.readRoute("/metrics"), "gpupool_gpus{")
			// doctor's exit code also depends on the host that runs the test.
			unittest.Contains(t, "doctor", s.run("doctor", "--verbose").Stdout, "driver")
			unittest.Equal(t, "the server has logged a panic", strings.Contains(s.server.Log.String(), "panic"), false)
		})
	}
}

// serveWithWork starts a server with a job, a fraction, a model that has answered, and a task that waits.
func (m viewedMachine) serveWithWork(t *testing.T) *modelServer {
	h := newGPUHost(t, 1, "0.36.0")
	harness.Must(t, os.WriteFile(filepath.Join(h.dir, "config"), []byte(m.mock+"\n"), 0o600))
	if m.exclude {
		gpus := harness.ProbeGPUs(t, h.env)
		h.env = append(h.env, "GPUPOOL_NVIDIA_EXCLUDE="+gpus[len(gpus)-1].UUID)
	}
	s := h.serve()
	s.mustRun("run", "-d", "sleep", "3600")
	s.mustRun("run", "-d", "--gpus", "1/7", "sleep", "3600")
	s.mustRun("run", "-d", "--after", "1", "true")
	s.mustRun("quota", "set", "team/vision", "--limit", "1")
	s.addModel("m", modelfiletest.Tiny())
	s.ask("m")
	s.waitFor("the job and the fraction run", func() bool {
		return strings.Contains(s.run("show", "1").Stdout, "running") && strings.Contains(s.run("show", "2").Stdout, "running")
	})
	if m.fault != "" {
		harness.Must(t, os.WriteFile(filepath.Join(h.dir, "faults"), []byte(m.fault+"\n"), 0o600))
		api := s.server.Client(s.api.url)
		s.waitFor("the server notices the fault", func() bool {
			for g, err := range api.GPUs(s.ctx, client.GPUQuery{}) {
				if err == nil && g.Health != "ok" {
					return true
				}
			}
			return false
		})
	}
	return s
}

// readingRoutes returns the GET routes of the server's own OpenAPI document, so that a new one is read too, and the others.
func (s *modelServer) readingRoutes() []string {
	var document struct{ Paths map[string]map[string]any }
	harness.Must(s.t, s.api.call(s.ctx, http.MethodGet, "/openapi.json", nil, &document))
	routes := strings.Fields("/ /healthz /metrics /metrics/engines /openapi.yaml")
	fill := strings.NewReplacer("{id}", "1", "{gpu}", "0", "{model}", "m", "teams/{name}", "teams/vision", "{name}", "default")
	for _, path := range slices.Sorted(maps.Keys(document.Paths)) {
		isSession := slices.Contains([]string{"attach", "exec", "forward"}, filepath.Base(path))
		if document.Paths[path]["get"] != nil && !isSession {
			routes = append(routes, fill.Replace(path))
		}
	}
	return routes
}

func (s *modelServer) readRoute(route string) string {
	req, err := http.NewRequestWithContext(s.ctx, http.MethodGet, s.api.url+route, nil)
	harness.Must(s.t, err)
	req.Header.Set("Authorization", "Bearer "+s.api.key)
	resp, err := http.DefaultClient.Do(req)
	harness.Must(s.t, err)
	defer resp.Body.Close()
	if strings.HasPrefix(resp.Header.Get("Content-Type"), "text/event-stream") { // It has no end.
		return ""
	}
	// This server has no uploads, leases or rollout, and no static pool.
	want := cmp.Or(map[string]int{
		"/v1/tasks/1/files": http.StatusNotFound, "/v1/leases/1": http.StatusNotFound, "/v1/rollout": http.StatusNotFound,
		"/v1/pools/default/shadow": http.StatusConflict,
	}[route], http.StatusOK)
	body, err := io.ReadAll(resp.Body)
	if err != nil || resp.StatusCode != want {
		s.t.Errorf("GET %s: got %s, %v, want status %d: %.300s", route, resp.Status, err, want, body)
	}
	return string(body)
}
