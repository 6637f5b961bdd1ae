package webhook_test

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"log/slog"
	"net/http"
	"os"
	"strings"
	"syscall"
	"testing"
	"testing/fstest"
	"time"

	"github.com/goccy/go-yaml"
	"github.com/google/go-cmp/cmp"

	"github.com/gpupool/gpupool/internal/site/hosttest"
	"github.com/gpupool/gpupool/internal/site/kubernetes"
	"github.com/gpupool/gpupool/internal/site/kubernetes/controlplane"
	"github.com/gpupool/gpupool/internal/site/kubernetes/kubeapi"
	"github.com/gpupool/gpupool/internal/site/kubernetes/webhook"
)

type object = map[string]any

const (
	manifests = "../../../../deploy/kubernetes"
	gate      = "gpupool.dev/placement"
	secret    = "/api/v1/namespaces/gpupool/secrets/gpupool-webhook"
	profiles  = "1g.10gb 142 9984,1g.10gb+me 142 9984,2g.20gb 285 20096,3g.40gb 500 40448"
	oneGPU    = `{name: a, image: x, resources: {limits: {nvidia.com/gpu: 1}}}`
	zeroGPUs  = `{name: z, image: x, resources: {limits: {nvidia.com/gpu: 0}}}`
	noGPU     = `{name: c, image: x}`
)

func pod(fraction, spec string) string {
	return fmt.Sprintf(`{kind: Pod, metadata: {name: x, annotations: {gpupool.dev/gpus: %q}}, spec: {%s}}`, fraction, spec)
}

func job(spec, podSpec string) string {
	return fmt.Sprintf(`{kind: Job, metadata: {name: x}, spec: {%s manualSelector: true, selector: {matchLabels: {a: b}},
		template: {metadata: {labels: {a: b}}, spec: {%s}}}}`, spec, podSpec)
}

// input is a manifest, with what admission must make of it when MIG profiles are published.
type input struct{ manifest, want string }

func inputs() []input {
	all := []input{
		{`{kind: Pod, metadata: {name: x}, spec: {containers: [` + oneGPU + `]}}`, gate},
		{`{kind: Pod, metadata: {name: x, labels: {a: b}}, spec: {containers: [` + oneGPU + `], schedulingGates: [{name: other}], tolerations: [{operator: Exists}]}}`, gate},
		{pod("1/7", `containers: [`+noGPU+`, `+zeroGPUs+`, `+oneGPU+`]`), "mig-1g.10gb"},
		{pod("1/7", `containers: [`+oneGPU+`, {name: b, image: x, resources: {limits: {nvidia.com/gpu: 1}}}]`), gate},
		{pod("1/7", `containers: [{name: a, image: x, resources: {limits: {nvidia.com/gpu: 2, cpu: 1}}}]`), gate},
		{pod("", `containers: [{name: a, image: x, resources: {limits: {nvidia.com/gpu: 1, nvidia.com/mig-2g.20gb: 3}}}]`), gate},
		{pod("1/7", `containers: [`+noGPU+`], initContainers: [`+oneGPU+`]`), gate},
		{pod("", `containers: [`+oneGPU+`], initContainers: [`+zeroGPUs+`]`), gate},
		{pod("", `containers: [`+oneGPU+`], initContainers: [{name: i, image: x, resources: {limits: {nvidia.com/gpu: 1}}}]`), gate},
		{pod("", `containers: [{name: a, image: x, resources: {limits: {nvidia.com/gpu: 1}, claims: [{name: k}]}}], resourceClaims: [{name: k, resourceClaimTemplateName: t}]`), gate},
		{pod("", `containers: [`+noGPU+`], resourceClaims: [{name: k, resourceClaimTemplateName: t}]`), gate},
		{pod("", `containers: [`+noGPU+`], resourceClaims: [{name: k, resourceClaimName: shared}]`), gate},
		{pod("1/7", `containers: [{name: a, image: x, resources: {limits: {nvidia.com/gpu.shared: 1}}}]`), gate},
		{pod("", `containers: [`+oneGPU+`], nodeName: node`), "422"},
		{pod("1/7", `containers: [`+zeroGPUs+`], nodeName: node`), `"nodeName":"node"`},
		{pod("1/7", `containers: [`+noGPU+`]`), `"containers"`},
		{pod("1/7", `containers: [`+oneGPU+`], nodeSelector: {a: b}`), "mig-1g.10gb"},
		{`{kind: Pod, metadata: {name: restored, annotations: {gpupool.dev/program: x/1.1.0, gpupool.dev/adopted: x, a: b}},
			spec: {nodeName: node, containers: [` + oneGPU + `]}}`, `"Annotations":{"a":"b"}`},
		{job("", `restartPolicy: Never, containers: [`+oneGPU+`]`), "DisruptionTarget"},
		{job("", `restartPolicy: Never, containers: [`+zeroGPUs+`]`), "TerminatingOrFailed"},
		{job("", `restartPolicy: OnFailure, containers: [`+oneGPU+`]`), "TerminatingOrFailed"},
		{job("podFailurePolicy: {rules: [{action: FailJob, onExitCodes: {operator: In, values: [3]}}]},", `restartPolicy: Never, containers: [`+oneGPU+`]`), "FailJob"},
	}
	for want, fractions := range map[string][]string{
		`mig-1g.10gb"`: {"1/7", " 1 / 8", ".1", "1GB", "9.75GiB"}, "mig-1g.10gb.me": {"1g.10gb+me"},
		"mig-2g.20gb": {"2/7", "0.285", "10GiB", "20G", "9985Mi"}, "mig-3g.40gb": {"1/2", "0.286", "20GiB"},
		`"nvidia.com/gpu":"1"`: {"1", "0", "0/7", "1/0", "0.9", "1T", "-1/7", "1.2.3G", ".G", "half", "99999999999999999999/7", "999999999TiB"},
	} {
		for _, fraction := range fractions {
			all = append(all, input{pod(fraction, `containers: [`+oneGPU+`]`), want})
		}
	}
	return all
}

type cluster struct {
	*controlplane.Plane
	t     *testing.T
	ctx   context.Context // It bounds the one test.
	admin *kubernetes.JSONClient
}

func (c *cluster) must(err error) {
	c.t.Helper()
	if err != nil {
		c.t.Fatal(err)
	}
}

func (c *cluster) call(method, path string, body any) string {
	c.t.Helper()
	text, err := c.Call(c.ctx, method, path, body)
	c.must(err)
	return string(text)
}

// admit returns the metadata and spec that a manifest would get, or the HTTP status of its rejection.
func (c *cluster) admit(manifest string) string {
	c.t.Helper()
	var in object
	c.must(yaml.Unmarshal([]byte(strings.ReplaceAll(manifest, "\t", " ")), &in))
	path := "/apis/batch/v1/namespaces/research/jobs"
	if spec, _ := in["spec"].(object); in["kind"] == "Pod" {
		path, spec["automountServiceAccountToken"] = "/api/v1/namespaces/research/pods", false // The volume's name is random.
	}
	var out struct {
		Metadata struct{ Labels, Annotations object }
		Spec     object
	}
	if code, err := c.admin.Request(c.ctx, http.MethodPost, path+"?dryRun=All", in, &out); err != nil {
		return fmt.Sprint(code)
	}
	text, err := json.Marshal(out)
	c.must(err)
	return string(text)
}

func (c *cluster) until(what string, done func() bool) {
	c.t.Helper()
	for !done() {
		select {
		case <-c.ctx.Done():
			c.t.Fatalf("timed out waiting until %s", what)
		case <-time.After(50 * time.Millisecond):
		}
	}
}

// await waits until admission of a pod that asks for 1/7 of a GPU yields the given text.
func (c *cluster) await(want string) {
	c.t.Helper()
	c.until("admission yields "+want, func() bool { return strings.Contains(c.admit(pod("1/7", `containers: [`+oneGPU+`]`)), want) })
}

// admitAll admits every input under each of the states that the leader may publish.
func (c *cluster) admitAll(all []input) map[string]string {
	results := map[string]string{}
	for _, state := range []struct{ instances, claimed, free, shows string }{
		{"", "nvidia.com/gpu", "", "held-by-gpupool.1.gpu"},
		{profiles, "", "", "nvidia.com/mig-1g.10gb"},
		{profiles, "", "nvidia.com/gpu,nvidia.com/mig-2g.20gb", "nvidia.com/mig-2g.20gb"},
		{profiles, "nvidia.com/gpu,nvidia.com/mig-1g.10gb,nvidia.com/mig-2g.20gb", "", "held-by-gpupool.1.mig-1g.10gb"},
		{"", "", "", `"nvidia.com/gpu":"1"`},
	} {
		annotations := object{webhook.AnnotationMIGProfiles: state.instances, webhook.AnnotationDRAClaimResources: state.claimed, webhook.AnnotationFreeResources: state.free}
		c.call(http.MethodPatch, "/api/v1/namespaces/gpupool/serviceaccounts/gpupool", object{"metadata": object{"annotations": annotations}})
		c.await(gate)
		c.await(state.shows)
		for _, x := range all {
			got := c.admit(x.manifest)
			results[state.shows+" "+x.manifest] = got
			if state.instances != "" && state.claimed+state.free == "" && !strings.Contains(got, x.want) {
				c.t.Errorf("%s\nbecame %s\nwant it to contain %s", x.manifest, got, x.want)
			}
		}
	}
	return results
}

// lead starts a replica with gpupool's own permissions, and makes it the leader.
func (c *cluster) lead() *webhook.Server {
	account, err := c.ServiceAccountKubeconfig(c.ctx, "gpupool", "gpupool")
	c.must(err)
	s, err := kubernetes.StartWebhook(c.ctx, account, webhook.Options{Log: slog.New(slog.NewTextHandler(c.t.Output(), nil))})
	c.must(err)
	c.t.Cleanup(s.Close)
	s.BecomeLeader(c.ctx)
	return s
}

// startCluster starts a control plane that serves MutatingAdmissionPolicy, as a beta API if need
// be, and returns policy.yaml for that API.
func startCluster(t *testing.T) (c *cluster, policy string) {
	ctx, cancel := context.WithTimeout(t.Context(), 10*time.Minute)
	t.Cleanup(cancel)
	c = &cluster{t: t, ctx: ctx}
	text, err := os.ReadFile(manifests + "/policy.yaml")
	c.must(err)
	policy = string(text)
	o := controlplane.Options{NoKwok: true}
	if controlplane.DefaultVersion() != controlplane.SourceBuiltVersion {
		policy = strings.ReplaceAll(policy, "admissionregistration.k8s.io/v1\n", "admissionregistration.k8s.io/v1beta1\n")
		o.Version, o.Flags = controlplane.NewestPackagedVersion, map[string][]string{controlplane.APIServer: {
			"--feature-gates=MutatingAdmissionPolicy=true", "--runtime-config=admissionregistration.k8s.io/v1beta1=true",
		}}
	}
	c.Plane, err = controlplane.StartWith(ctx, t.TempDir(), o)
	if errors.Is(err, controlplane.ErrNotBuilt) {
		hosttest.SkipOptional(t, "a Kubernetes control plane, which make test-kubernetes installs")
	}
	c.must(err)
	t.Cleanup(c.Stop)
	c.admin, err = kubernetes.NewJSONClient(c.Kubeconfig)
	c.must(err)
	c.must(c.Apply(ctx, os.DirFS(manifests), "rights.yaml", "gate.yaml"))
	c.must(c.Create(ctx, object{"apiVersion": "v1", "kind": "Namespace", "metadata": object{"name": "research", "labels": object{"gpupool.dev/managed": "true"}}}))
	return c, policy
}

// TestKubernetesAdmission runs the webhook against a real API server: while it is down, across
// restarts and lost certificates, and beside the policy, which must make the very same changes.
func TestKubernetesAdmission(t *testing.T) {
	hosttest.Long(t)
	t.Parallel()
	c, policy := startCluster(t)
	c.await("500") // No server has run yet, so GPU pods are rejected.
	for _, container := range []string{noGPU, zeroGPUs} {
		manifest := pod("1/7", `containers: [`+container+`]`)
		c.until("a pod without GPUs is admitted", func() bool { return strings.Contains(c.admit(manifest), `"containers"`) })
		if got := c.admit(manifest); strings.Count(got, "gpupool.dev") != 1 { // Its own annotation is the one.
			t.Errorf("a pod without GPUs was changed: %s", got)
		}
	}
	if got := c.admit(job("", `restartPolicy: Never, containers: [`+oneGPU+`]`)); !strings.Contains(got, `"template"`) {
		t.Errorf("while the webhook is down, a Job gets %s", got)
	}

	c.StopComponent(controlplane.Controller, syscall.SIGKILL) // The Job controller would remove the pods' finalizers.
	c.createJobPods("webhook-")
	c.checkPodEnds("webhook-", "refused", "counted")

	first, all := c.lead(), inputs()
	byWebhook := c.admitAll(all)
	c.checkPodEnds("webhook-", "rerun", "rerun")
	before := c.call(http.MethodGet, secret, nil)
	first.Close()
	for name, want := range map[string]bool{"deleted": false, "live": true, "opted-out": true} {
		if got := strings.Contains(c.call(http.MethodGet, jobPods+"webhook-"+name, nil), `"`+jobFinalizer); got != want {
			t.Errorf("after the server has stopped, the %s pod is tracked: %t", name, got)
		}
	}
	c.await("500")
	second := c.lead()
	c.await(gate)
	if c.call(http.MethodGet, secret, nil) != before {
		t.Error("a second replica replaced the CA")
	}

	registered := c.call(http.MethodGet, kubeapi.PodWebhooks, nil)
	c.call(http.MethodDelete, secret, nil)
	c.until("a new CA is published", func() bool { return c.call(http.MethodGet, kubeapi.PodWebhooks, nil) != registered })
	c.await(gate)

	second.Close()
	c.await("500")
	c.must(c.Apply(c.ctx, fstest.MapFS{"policy.yaml": {Data: []byte(policy)}}, "policy.yaml"))
	c.until("the policy changes Jobs", func() bool {
		return strings.Contains(c.admit(job("", `restartPolicy: Never, containers: [`+oneGPU+`]`)), "DisruptionTarget")
	})
	if diff := cmp.Diff(byWebhook, c.admitAll(all)); diff != "" {
		t.Errorf("-webhook +policy:\n%s", diff)
	}
	c.createJobPods("policy-")
	c.checkPodEnds("policy-", "rerun", "rerun")
}

const (
	jobFinalizer = "batch.kubernetes.io/job-tracking"
	jobPods      = "/api/v1/namespaces/research/pods/"
)

// createJobPods creates the pods of checkPodEnds.
func (c *cluster) createJobPods(prefix string) {
	for _, name := range []string{"live", "deleted", "opted-out", "fatal"} {
		labels, annotations := object{"gpupool.dev/rerun": fmt.Sprint(name != "opted-out")}, object{}
		if name == "fatal" {
			annotations["gpupool.dev/failure-policy"] = `{"rules": [{"action": "FailJob", "onPodConditions": [{"type": "DisruptionTarget", "status": "True"}]}]}`
		}
		c.must(c.Create(c.ctx, object{
			"apiVersion": "v1", "kind": "Pod", "spec": object{"containers": []object{{"name": "a", "image": "x"}}},
			"metadata": object{
				"name": prefix + name, "namespace": "research", "labels": labels, "annotations": annotations, "finalizers": []string{"a.example/b", jobFinalizer},
			},
		}))
		if name != "live" {
			c.call(http.MethodDelete, jobPods+prefix+name, nil)
		}
	}
}

// checkPodEnds checks what becomes of a deleted pod that exits with 0, and of one that fails by a disruption. No other
// write of a status may be changed or refused.
func (c *cluster) checkPodEnds(prefix, unfinished, disrupted string) {
	c.t.Helper()
	for _, x := range []struct{ pod, phase, disruption, want string }{
		{"deleted", "Succeeded", "False", unfinished},
		{"deleted", "Failed", "True", disrupted},
		{"deleted", "Failed", "False", "counted"},
		{"deleted", "Running", "True", "counted"},
		{"fatal", "Succeeded", "True", unfinished},
		{"fatal", "Failed", "True", "counted"},
		{"live", "Succeeded", "True", "counted"},
		{"opted-out", "Succeeded", "True", "counted"},
	} {
		path := jobPods + prefix + x.pod + "/status"
		var p, written object
		c.must(json.Unmarshal([]byte(c.call(http.MethodGet, path, nil)), &p))
		p["status"].(object)["phase"] = x.phase
		p["status"].(object)["conditions"] = []object{{"type": "DisruptionTarget", "status": x.disruption}}
		delete(p["metadata"].(object), "resourceVersion")
		_, err := c.admin.Request(c.ctx, http.MethodPut, path+"?dryRun=All", p, &written)
		got := "rerun"
		if err != nil {
			got = "refused"
		} else if strings.Contains(fmt.Sprint(written["metadata"].(object)["finalizers"]), jobFinalizer) {
			got = "counted"
		}
		if got != x.want {
			c.t.Errorf("%+v: got %s, %v", x, got, err)
		}
	}
}
