package kubernetes

import (
	"bufio"
	"io"
	"net/http"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"syscall"
	"testing"

	"github.com/gpupool/gpupool/client/apitype"
	modelserving "github.com/gpupool/gpupool/internal/server/serving"
	"github.com/gpupool/gpupool/internal/site/hosttest"
	"github.com/gpupool/gpupool/internal/site/kubernetes/controlplane"
	"github.com/gpupool/gpupool/internal/site/kubernetes/nodetest"
	"github.com/gpupool/gpupool/test/harness"
)

// counts stands in for an engine: it says its name, and how often it was asked. It streams until a file exists.
const counts = `import http.server, json, os, sys, time
asked = 0
class Engine(http.server.BaseHTTPRequestHandler):
    def say(self, what):
        text = json.dumps(what).encode()
        self.send_response(200)
        self.send_header("Content-Type", "application/json")
        self.send_header("Content-Length", str(len(text)))
        self.end_headers()
        self.wfile.write(text)
    def stream(self):
        self.send_response(200)
        self.send_header("Content-Type", "text/event-stream")
        self.end_headers()
        word = "begun"
        while word != "ended":
            word = "ended" if os.path.exists(sys.argv[0] + ".end") else "begun"
            choice = {"index": 0, "delta": {"content": word}, "finish_reason": "stop" if word == "ended" else None}
            self.wfile.write(b"data: %s\n\n" % json.dumps({"choices": [choice]}).encode())
            time.sleep(0.2)
        self.wfile.write(b"data: [DONE]\n\n")
    def do_GET(self):
        self.say({})
    def do_POST(self):
        global asked
        asked += 1
        if json.loads(self.rfile.read(int(self.headers["Content-Length"]))).get("stream"):
            return self.stream()
        self.say({"choices": [{"index": 0, "finish_reason": "stop", "message": {"role": "assistant", "content": f"{sys.argv[1]} {asked}"}}]})
http.server.ThreadingHTTPServer(("127.0.0.1", int(sys.argv[2])), Engine).serve_forever()
`

// TestKubernetesModels: two models whose engines run in a pod answer in turn on one GPU. Who waits sleeps there. A job
// with a right to the GPU has it, and then they answer again.
func TestKubernetesModels(t *testing.T) {
	t.Parallel()
	c := newNodeCluster(t, nodetest.Options{Version: controlplane.OldestSupportedVersion, Nodes: 1, GPUs: 1})
	pool := c.install("queue: {min_runtime: 0s}")
	c.awaitGPUs(pool, 1)
	script := filepath.Join(c.real.Scratch, "engine.py")
	harness.Must(t, os.WriteFile(script, []byte(counts), 0o644))
	if _, err := pool.PutModel(c.ctx, apitype.ModelSpec{Name: "one", Command: []string{"python3", script, "one", "$PORT"}}); err == nil || !strings.Contains(err.Error(), "--image") {
		t.Errorf("a model without an image was not rejected: %v", err)
	}
	harness.Must(t, pool.PutSecret(c.ctx, modelserving.WorkerTenant, "NAME", "two"))
	for name, secrets := range map[string][]string{"one": nil, "two": {"NAME"}} { // Only the secret tells their engines apart.
		command := []string{"sh", "-c", "exec python3 " + script + " ${NAME:-one} $PORT"}
		_, err := pool.PutModel(c.ctx, apitype.ModelSpec{Name: name, Image: nodetest.Python, Health: "/health", Secrets: secrets, Command: command})
		harness.Must(t, err)
	}
	for _, answer := range []string{"one 1", "two 1", "one 2"} {
		c.answers(answer)
	}
	c.kubectl("-n", "gpupool", "delete", "pod", "gpupool-0")
	c.until("the server is back", func() bool { return c.serverAddress(c.ctx) != "" })
	c.answers("two 2") // The same engine has outlived the server.
	c.manageNamespace("product")
	_, err := pool.PutTenant(c.ctx, "product", apitype.TenantSpec{Guarantee: 1})
	harness.Must(t, err)
	c.job("product", "urgent", 1, 1, "true")
	c.until("the job has run", func() bool { return c.jobHas("product", "urgent", "Complete") })
	c.answers("two 1")
}

// TestUpstreamAPIServerRestart kills the API server while a model streams, and starts it again.
func TestUpstreamAPIServerRestart(t *testing.T) {
	hosttest.RequireMakeTarget(t, "test-operators")
	t.Parallel()
	c := newNodeCluster(t, nodetest.Options{Nodes: 1, GPUs: 1})
	pool := c.install("{}")
	c.awaitGPUs(pool, 1)
	script := filepath.Join(c.real.Scratch, "engine.py")
	harness.Must(t, os.WriteFile(script, []byte(counts), 0o644))
	_, err := pool.PutModel(c.ctx, apitype.ModelSpec{Name: "two", Image: nodetest.Python, Health: "/health", Command: []string{"python3", script, "two", "$PORT"}})
	harness.Must(t, err)
	answer := c.chat(`{"model":"two","stream":true,"messages":[{"role":"user","content":"Hello!"}]}`)
	defer answer.Body.Close()
	events := bufio.NewReader(answer.Body)
	if first, err := events.ReadString('\n'); !strings.Contains(first, "begun") {
		c.T.Fatalf("the stream begins with %q: %v", first, err)
	}
	c.StopComponent(controlplane.APIServer, syscall.SIGKILL)
	harness.Must(c.T, c.StartComponent(c.ctx, controlplane.APIServer))
	harness.Must(c.T, os.WriteFile(script+".end", nil, 0o644))
	if rest, err := io.ReadAll(events); !strings.Contains(string(rest), "ended") || !strings.Contains(string(rest), "[DONE]") {
		c.T.Errorf("the stream ends with %q: %v", rest[max(0, len(rest)-300):], err)
	}
	c.answers("two 2")
}

// TestUpstreamLlamaServer: llama.cpp's real server answers from a pod. Its image lacks gpupool, its model is on a volume
// of the pod template, and it starts only if it has a Kubernetes Secret and one of gpupool's.
func TestUpstreamLlamaServer(t *testing.T) {
	hosttest.RequireMakeTarget(t, "test-operators")
	t.Parallel()
	engine, model := hosttest.LanguageModel(t)
	c := newNodeCluster(t, nodetest.Options{Nodes: 1, GPUs: 1, Mounts: append(pythonMounts(t, "python3"), filepath.Dir(engine))})
	model, err := filepath.EvalSymlinks(model)
	harness.Must(t, err)
	template := filepath.Join(c.real.Scratch, "worker.yaml")
	harness.Must(t, os.WriteFile(template, []byte(`spec:
  volumes: [{name: models, hostPath: {path: `+filepath.Dir(model)+`}}]
  containers: [{volumeMounts: [{name: models, mountPath: /models}], envFrom: [{secretRef: {name: registry}}]}]
`), 0o644))
	pool := c.install("kubernetes: {pod_template: " + template + "}")
	c.awaitGPUs(pool, 1)
	c.kubectl("-n", "gpupool", "create", "secret", "generic", "registry", "--from-literal=FIRST=one")
	_, err = pool.PutTenant(c.ctx, modelserving.WorkerTenant, apitype.TenantSpec{})
	harness.Must(t, err)
	harness.Must(t, pool.PutSecret(c.ctx, modelserving.WorkerTenant, "SECOND", "two"))
	python, err := exec.LookPath("python3")
	harness.Must(t, err)
	_, err = pool.PutModel(c.ctx, apitype.ModelSpec{
		Name: "small", Engine: "llama.cpp", Image: nodetest.Python, Secrets: []string{"SECOND"}, Env: []string{"PATH=" + filepath.Dir(python) + ":/usr/bin:/bin"},
		Command: []string{"sh", "-c", `test "$FIRST $SECOND" = "one two" && exec "$0" "$@"`, engine, "-m", "/models/" + filepath.Base(model), "--port", "$PORT"},
	})
	harness.Must(t, err)
	answer := c.chat(`{"model":"small","max_tokens":4,"messages":[{"role":"user","content":"Hello!"}]}`)
	defer answer.Body.Close()
	if said, err := io.ReadAll(answer.Body); !strings.Contains(string(said), `"completion_tokens"`) {
		t.Errorf("it answers %s: %s, %v", answer.Status, said, err)
	}
	worker := c.kubectl("-n", "gpupool", "get", "pods", "-l", "gpupool.dev/managed", "-o", "jsonpath={.items[0].spec.containers[0]}")
	if strings.Contains(worker, `"two"`) || !strings.Contains(worker, `"memory"`) || !strings.Contains(worker, "/.gpupool/gpupool") {
		t.Errorf("its container is %s", worker)
	}
}

func (c *realCluster) chat(body string) *http.Response {
	c.T.Helper()
	token, err := os.ReadFile(filepath.Join(c.Data, "admin.token"))
	harness.Must(c.T, err)
	r, err := http.NewRequestWithContext(c.ctx, http.MethodPost, "http://"+c.Addr+"/v1/chat/completions", strings.NewReader(body))
	harness.Must(c.T, err)
	r.Header.Set("Authorization", "Bearer "+strings.TrimSpace(string(token)))
	r.Header.Set("Content-Type", "application/json")
	answer, err := http.DefaultClient.Do(r)
	harness.Must(c.T, err)
	return answer
}

// answers asks the model that an answer begins with.
func (c *realCluster) answers(want string) {
	c.T.Helper()
	model, _, _ := strings.Cut(want, " ")
	answer := c.chat(`{"model":"` + model + `","messages":[{"role":"user","content":"Hello!"}]}`)
	defer answer.Body.Close()
	if said, err := io.ReadAll(answer.Body); err != nil || !strings.Contains(string(said), `"`+want+`"`) {
		c.T.Errorf("wanted %q, got %s: %s, %v", want, answer.Status, said, err)
	}
}
