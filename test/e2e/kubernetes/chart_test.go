package kubernetes

import (
	"bytes"
	"errors"
	"io"
	"os"
	"os/exec"
	"regexp"
	"strings"
	"testing"

	"github.com/goccy/go-yaml"
	"github.com/google/go-cmp/cmp"

	"github.com/gpupool/gpupool/client/apitype"
	install "github.com/gpupool/gpupool/deploy/kubernetes"
	"github.com/gpupool/gpupool/internal/server/config"
	"github.com/gpupool/gpupool/internal/site/hosttest"
	"github.com/gpupool/gpupool/internal/site/kubernetes/nodetest"
	"github.com/gpupool/gpupool/test/harness"
)

// TestKubernetesChart: Helm renders the very objects of kubectl apply -k, with the values in them.
func TestKubernetesChart(t *testing.T) {
	hosttest.Long(t)
	t.Parallel()
	helm := nodetest.Tool(t, "helm")
	show := func(namespace, values string, flags ...string) (string, string) {
		var said bytes.Buffer
		cmd := exec.CommandContext(t.Context(), helm, append([]string{"template", "gpupool", deployDir, "-n", namespace, "-f", "-"}, flags...)...)
		cmd.Stdin, cmd.Stderr = strings.NewReader(values), &said
		out, _ := cmd.Output() // what it said is looked at
		return string(out), said.String()
	}
	want := map[string]object{}
	text, err := os.ReadFile("../../../deploy/kubernetes/kustomization.yaml")
	harness.Must(t, err)
	var applied struct{ Resources []string }
	harness.Must(t, yaml.Unmarshal(text, &applied))
	for _, file := range applied.Resources {
		text, err := install.Objects.ReadFile(file)
		harness.Must(t, err)
		objects(t, string(text), want)
	}
	delete(want, "Namespace gpupool")
	pod := want["StatefulSet gpupool"]["spec"].(object)["template"].(object)         //nolint:forcetypeassert // as written there
	pod["spec"].(object)["containers"].([]any)[0].(object)["image"] = "here:5000/x"  //nolint:forcetypeassert // as above
	want["StatefulSet gpupool"]["spec"].(object)["podManagementPolicy"] = "Parallel" //nolint:forcetypeassert // as above
	delete(want["Secret settings"], "data")
	want["Secret settings"]["stringData"] = object{"config.yaml": "queue:\n  ttl: 2h", "more": "x"}
	claim := want["StatefulSet gpupool"]["spec"].(object)["volumeClaimTemplates"].([]any)[0].(object)["spec"].(object) //nolint:forcetypeassert // as above
	claim["storageClassName"], claim["resources"] = "fast", object{"requests": object{"storage": "5Gi"}}

	shown, said := show("gpupool", "{image: 'here:5000/x', storage: {class: fast, size: 5Gi}, settings: {queue: {ttl: 2h}}, files: {more: x}}", "--no-hooks")
	got := map[string]object{}
	objects(t, shown, got)
	if len(got) == 0 {
		t.Fatal(said)
	}
	of := got["StatefulSet gpupool"]["spec"].(object)["template"].(object)["metadata"].(object) //nolint:forcetypeassert // as above
	if of["annotations"] == nil {
		t.Error("a configuration change would not restart the server")
	}
	delete(of, "annotations")
	if diff := cmp.Diff(want, got); diff != "" {
		t.Errorf("the chart differs from the manifests (-manifests +chart):\n%s", diff)
	}
	if shown, _ := show("gpupool", ""); !strings.Contains(shown, "image: gpupool:latest\n") { // make release gives it a version
		t.Errorf("with default values the chart renders\n%s", shown)
	}
	if _, said := show("gpupool", "replicas: 2"); !strings.Contains(said, "need settings.journal.url") {
		t.Errorf("two replicas without a shared journal: Helm printed %q", said)
	}
	two := "{replicas: 2, settings: {journal: {url: 'redis://r'}}, files: {installation: a, admin.token: b}}"
	if shown, said := show("gpupool", two); !strings.Contains(shown, "replicas: 2\n") {
		t.Errorf("two replicas: Helm printed %q and rendered\n%s", said, shown)
	}
	shown, said = show("gpupool", "{ingress: {host: a.example, tlsSecret: tls}, modelCache: {nfs: {server: s, path: /}}}")
	for _, want := range []string{`proxy-buffering":"off"`, `secretName: "tls"`, "pod_template: /etc/gpupool/model-cache.yaml", "value: /cache/huggingface", "server: s"} {
		if !strings.Contains(shown, want) {
			t.Errorf("an Ingress and a model cache: no %s in what Helm rendered; it printed %q", want, said)
		}
	}
	if _, said := show("else", ""); !strings.Contains(said, "give --namespace gpupool") {
		t.Errorf("another namespace: Helm printed %q", said)
	}
	shown, said = show("gpupool", "", "--api-versions", "admissionregistration.k8s.io/v1/MutatingAdmissionPolicy")
	if strings.Count(shown, "kind: MutatingAdmissionPolicy\n") != 4 || !strings.Contains(shown, "kind: MutatingWebhookConfiguration\n") {
		t.Errorf("with admission policies: Helm printed %q and rendered\n%s", said, shown)
	}
}

func TestKubernetesChartFitsAPlatform(t *testing.T) {
	hosttest.Long(t)
	t.Parallel()
	for values, wanted := range map[string][]string{
		"{replicas: 2, existingSecret: own, settings: {journal: {url: 'redis://r'}}}":       {"- secret: name: settings - secret: name: own"},
		"{modelSecret: hub, settings: {models: [{name: a, secrets: [A, B=A]}, {name: b}]}}": {"items: - key: A path: A@models name: hub optional: true"},
		"{serviceMonitor: {enabled: true}}":                                                 {"Prometheus needs a token"},
		"{serviceMonitor: {enabled: true, labels: {release: p}}, existingSecret: own}": {
			`{name: "own", key: metrics-token}`, `{"release":"p"}`, "kind: Service metadata: labels: app: gpupool",
		},
		"{prometheusRule: {enabled: true}}":                          {"kind: PrometheusRule", "alert: GpupoolConfigRefused", "{{ $labels.model }}"},
		"{httpRoute: {hostnames: [a.example]}}":                      {"expected the Gateway"},
		"{httpRoute: {parentRefs: [{name: g}]}}":                     {"name: gpupool-routes, port: 8470}] timeouts: {request: 0s}", "value: /}", "publishNotReadyAddresses: true"},
		"{httpRoute: {parentRefs: [{name: g}], requestTimeout: ''}}": {"port: 8470}] matches:"},
		"{httpRoute: {parentRefs: [{name: g}], requestTimeout: 1h}}": {"timeouts: {request: 1h}"},
		"{httpRoute: {parentRefs: [{name: g}], requestTimeout: 1d}}": {"requestTimeout", "does not match"},
		"{existingSecret: own}":                                      {"name: gpupool-check - secret: name: own optional: true", "name: settings - secret: name: own volumeClaimTemplates"},
		"podOverlay: {metadata: {labels: {team: ml}}, spec: {containers: [{name: gpupool, env: [{name: A, value: b}]}, {name: log, image: l}]}}": {
			"app: gpupool team: ml", `value: "8471" - name: A value: b`, "- image: l name: log", "gpupool.dev/settings",
		},
	} {
		cmd := exec.CommandContext(t.Context(), nodetest.Tool(t, "helm"), "template", "gpupool", deployDir, "-n", "gpupool", "-f", "-")
		cmd.Stdin = strings.NewReader(values)
		out, _ := cmd.CombinedOutput() // One case expects an error.
		for _, want := range wanted {
			if !strings.Contains(strings.Join(strings.Fields(string(out)), " "), want) {
				t.Errorf("%s: no %q in\n%s", values, want, out)
			}
		}
	}
}

func TestKubernetesChartPublishesOnlyModels(t *testing.T) {
	hosttest.Long(t)
	t.Parallel()
	for _, values := range []string{"httpRoute: {parentRefs: [{name: g}], modelsOnly: true}", "ingress: {host: a.example, modelsOnly: true}"} {
		cmd := exec.CommandContext(t.Context(), nodetest.Tool(t, "helm"), "template", "gpupool", deployDir, "-n", "gpupool", "-f", "-")
		cmd.Stdin = strings.NewReader(values)
		out := harness.Run(cmd).OK(t)
		for _, match := range regexp.MustCompile(`(?m)(?:- \{path|, value): (/[^,}]*)(?:, pathType|\}$)`).FindAllStringSubmatch(out, -1) {
			if !apitype.OfModels(match[1]) {
				t.Errorf("%s publishes %s", values, match[1])
			}
		}
		if !strings.Contains(out, "/v1/chat") {
			t.Errorf("%s does not publish chats:\n%s", values, out)
		}
	}
}

// TestKubernetesChartValues checks that Helm refuses the typos that the server would, and accepts the spellings that it does.
func TestKubernetesChartValues(t *testing.T) {
	hosttest.Long(t)
	t.Parallel()
	render := func(values string) (string, error) {
		cmd := exec.CommandContext(t.Context(), nodetest.Tool(t, "helm"), "template", "gpupool", deployDir, "-n", "gpupool", "-f", "-")
		cmd.Stdin = strings.NewReader(values)
		out, err := cmd.CombinedOutput()
		return string(out), err
	}
	for _, settings := range []string{
		config.Example(),
		"{Queue: {TTL: never, min-runtime: 0, capacity: '5'}, tenants: [{name: 7, limit_memory: 2 gb, weight: null}], alerts: null}",
		"models: [{name: a, engine: vLLM, gpus: 1, command: vllm serve x --port '$PORT', env: {A: 1}, set_params: {a: [1]}}]",
		"tenants: [{name: a, limit_gpu: 2}]", "tenants: {name: a}", "tenants: [{name: a, limit_gpus: two}]", "tenants: [{name: a, limit_gpus: -1}]",
		"tenants: [{name: a, limit_gpus: 1, guarantee_gpus: 2}]", "tenants: [{name: a}, {name: a}]", "tenants: [{limit_gpus: 1}]",
		"models: [{name: a, command: vllm serve x --port $PORT}]",
		`teams: [{name: v, members: ["@g", a, a], limit_gpus: 2, guarantee_gpus: 2}, {name: w, members: ["@g"]}]`,
		"teams: [{name: v, limit_gpus: 1, guarantee_gpus: 2}]", "teams: [{name: v}, {name: v}]", "teams: [{name: v, member: [a]}]",
		"teams: [{name: v, members: [a]}, {name: w, members: [a]}]", "{tenants: [{name: a, guarantee_gpus: 1}], teams: [{name: v, members: [a]}]}",
		"queue: {ttl: 5}", "queu: {ttl: 5m}", "models: [{name: a, engine: vlm, command: [x]}]",
	} {
		_, want := config.Parse("settings", []byte(settings))
		if out, err := render("settings:\n  " + strings.ReplaceAll(settings, "\n", "\n  ")); (err == nil) != (want == nil) {
			t.Errorf("%.200s\nthe server says: %v\nHelm says: %.500s", settings, want, out)
		}
	}
	if out, err := render("replica: 2"); err == nil || !strings.Contains(out, "replica") {
		t.Errorf("unknown value: Helm printed %.500s", out)
	}
	before, _ := render("")
	after, _ := render("settings: {models: [{name: a, command: [x]}], teams: [{name: v}]}")
	if hash := regexp.MustCompile("gpupool.dev/settings: .*").FindString(before); hash == "" || !strings.Contains(after, hash) {
		t.Error("adding a model or a team restarts the server")
	}
}

// objects reads YAML documents into a map by kind and name.
func objects(t *testing.T, text string, into map[string]object) {
	t.Helper()
	for d := yaml.NewDecoder(strings.NewReader(text)); ; {
		var x object
		err := d.Decode(&x)
		if errors.Is(err, io.EOF) {
			return
		}
		harness.Must(t, err)
		if x != nil {
			into[x["kind"].(string)+" "+x["metadata"].(object)["name"].(string)] = x //nolint:forcetypeassert // each has them
		}
	}
}
