package doctor

import (
	"context"
	"fmt"
	"net/http"
	"slices"
	"strings"

	core "k8s.io/api/core/v1"
)

// Apiserver answers questions about a Kubernetes cluster, in JSON.
type Apiserver interface {
	Where() string
	// Ask makes one call, and returns the code of the answer; 0 = there was none.
	Ask(ctx context.Context, method, path string, body, answer any) (int, error)
}

// What is installed in a cluster, and the commands that do it.
const (
	space      = "gpupool" // the namespace, and the server's account in it
	install    = "kubectl apply -k deploy/kubernetes"
	labelHeld  = "gpupool.dev/managed"
	gate       = "gpupool.dev/placement"
	admission  = "/apis/admissionregistration.k8s.io/v1"
	wholeGPU   = "nvidia.com/gpu"
	partOfGPUs = "nvidia.com/mig-"
)

// oldestMinor is the oldest Kubernetes 1.x that gpupool supports.
const oldestMinor = 32

// cluster is what the checks of one share.
type cluster struct {
	context.Context //nolint:containedctx // of one examination

	api    Apiserver
	inside bool     // this runs in a pod, as the server does
	held   []string // namespaces whose pods wait for the pool

	tainted int // the number of GPU nodes with gpupool's taint
}

// ExamineCluster makes every check of a cluster, in order. It makes nothing there: pods are only tried.
func ExamineCluster(ctx context.Context, api Apiserver, inside bool) Report {
	x := &cluster{Context: ctx, api: api, inside: inside}
	var r Report
	for _, c := range []struct {
		name string
		run  func() Result
	}{
		{"apiserver", x.apiserver}, {"rights", x.rights}, {"nodes", x.nodes}, {"dra", x.dra}, {"taints", x.taints},
		{"gate", x.gate}, {"policy", x.policy}, {"server", x.server}, {"idle", x.idle}, {"namespaces", x.namespaces},
		{"gpu-pod", x.gpuPod}, {"plain-pod", x.plainPod},
	} {
		res := c.run()
		if r.add("Cluster", c.name, res); c.name == "apiserver" && res.Level == Fail {
			break
		}
	}
	r.Verdict = "gpupool shares the GPUs of this cluster"
	if r.Failed > 0 {
		r.Verdict = "gpupool does not share the GPUs of this cluster yet"
	}
	return r
}

func (x *cluster) get(path string, answer any) (int, error) {
	return x.api.Ask(x, http.MethodGet, path, nil, answer)
}

func (x *cluster) apiserver() Result {
	var v struct{ GitVersion string }
	if _, err := x.get("/version", &v); err != nil {
		return fail(Start, "the cluster at %s does not answer: %s", x.api.Where(), oneLine(err.Error())).fix("kubectl cluster-info")
	}
	var minor int
	if _, err := fmt.Sscanf(v.GitVersion, "v1.%d", &minor); err == nil && minor < oldestMinor {
		return fail(Start, "Kubernetes %s at %s is too old: gpupool needs 1.%d or later", v.GitVersion, x.api.Where(), oldestMinor)
	}
	return ok("Kubernetes %s at %s", v.GitVersion, x.api.Where())
}

// needs are the rights without which the server does not do its work. The last ones are only in its own namespace.
var needs = []struct{ verb, group, resource, name, namespace string }{
	{"list", "", "nodes", "", ""}, {"watch", "", "pods", "", ""}, {"patch", "", "pods", "", ""}, {"create", "", "pods/eviction", "", ""}, {"create", "", "events", "", ""},
	{"watch", "resource.k8s.io", "resourceslices", "", ""}, {"patch", "batch", "jobs", "", ""}, {"get", "apps", "replicasets", "", ""}, {"get", "admissionregistration.k8s.io", "mutatingadmissionpolicybindings", "gpupool", ""},
	{"create", "resource.k8s.io", "resourceclaims", "", ""}, {"update", "resource.k8s.io", "resourceclaims/binding", "", ""},
	{"watch", "", "persistentvolumes", "", ""}, {"watch", "", "persistentvolumeclaims", "", ""},
	{"watch", "storage.k8s.io", "storageclasses", "", ""}, {"list", "", "namespaces", "", ""}, {"list", "policy", "poddisruptionbudgets", "", ""},
	{"patch", "admissionregistration.k8s.io", "mutatingwebhookconfigurations", "zz-gpupool", ""},
	{"create", "", "secrets", "", space}, {"update", "", "secrets", "gpupool-webhook", space}, {"watch", "", "serviceaccounts", "gpupool", space},
	{"create", "", "pods", "", space}, {"delete", "", "pods", "", space}, {"get", "", "pods/log", "", space}, {"create", "", "pods/exec", "", space},
	{"get", "", "serviceaccounts", "gpupool", space}, {"patch", "", "serviceaccounts", "gpupool", space},
}

// rights asks what the server's account may do: this one, where it runs in the cluster.
func (x *cluster) rights() Result {
	who, path, user := "this account", "selfsubjectaccessreviews", ""
	if !x.inside {
		who, path, user = "the server's account", "subjectaccessreviews", "system:serviceaccount:"+space+":"+space
	}
	var lacks []string
	for _, n := range needs {
		resource, sub, _ := strings.Cut(n.resource, "/")
		attributes := map[string]string{"verb": n.verb, "group": n.group, "resource": resource, "subresource": sub, "name": n.name, "namespace": n.namespace}
		spec := map[string]any{"resourceAttributes": attributes}
		if user != "" {
			spec["user"], spec["groups"] = user, []string{"system:serviceaccounts", "system:serviceaccounts:" + space, "system:authenticated"}
		}
		var answer struct{ Status struct{ Allowed bool } }
		if code, err := x.api.Ask(x, http.MethodPost, "/apis/authorization.k8s.io/v1/"+path, map[string]any{"spec": spec}, &answer); code == http.StatusForbidden {
			return skip("only an admin of the cluster may ask for the rights of others")
		} else if err != nil {
			return fail(Start, "it is not known what %s may do: %s", who, oneLine(err.Error()))
		}
		if !answer.Status.Allowed {
			lacks = append(lacks, n.verb+" "+n.resource)
		}
	}
	if len(lacks) > 0 {
		return fail(Start, "%s may not %s", who, strings.Join(lacks, ", ")).fix(install)
	}
	return ok("%s has the %d rights that it needs", who, len(needs))
}

func countGPUs(resources core.ResourceList) (whole, parts int) {
	for name, amount := range resources { // order: sums
		n := int(amount.Value())
		if name == wholeGPU {
			whole += n
		} else if strings.HasPrefix(string(name), partOfGPUs) {
			parts += n
		}
	}
	return whole, parts
}

// nodeProblem says why some of a node's GPUs cannot be used, or returns "".
func nodeProblem(n *core.Node) string {
	if slices.ContainsFunc(n.Status.Conditions, func(c core.NodeCondition) bool { return c.Type == core.NodeReady && c.Status != core.ConditionTrue }) {
		return n.Name + " is not ready"
	}
	whole, parts := countGPUs(n.Status.Capacity)
	usableWhole, usableParts := countGPUs(n.Status.Allocatable)
	if unusable := whole + parts - usableWhole - usableParts; unusable > 0 {
		return fmt.Sprintf("%s has %s, or its device plugin is down", n.Name, plural(unusable, "unhealthy GPU"))
	}
	return ""
}

func (x *cluster) nodes() Result {
	var l core.NodeList
	if _, err := x.get("/api/v1/nodes", &l); err != nil {
		return fail(GPUs, "the nodes cannot be listed: %s", oneLine(err.Error()))
	}
	published := x.published()
	var with, nameless, problems, detail []string
	whole, parts := 0, 0
	for _, n := range l.Items {
		w, p := countGPUs(n.Status.Capacity)
		product := n.Labels["nvidia.com/gpu.product"]
		if d, is := published[n.Name]; w+p == 0 && is {
			w, p, product = d.whole, d.parts, d.product
		}
		if w+p == 0 && published[n.Name].product == "" {
			continue
		}
		whole, parts, with = whole+w, parts+p, append(with, n.Name)
		if slices.ContainsFunc(n.Spec.Taints, func(t core.Taint) bool { return t.Key == labelHeld }) {
			x.tainted++
		}
		if problem := nodeProblem(&n); problem != "" {
			problems = append(problems, problem)
		}
		if product == "" {
			nameless = append(nameless, n.Name)
		}
		detail = append(detail, fmt.Sprintf("%s: %d GPUs, %d MIG instances, %s", n.Name, w, p, product))
	}
	switch {
	case len(with) == 0:
		return fail(GPUs, "none of %s offers %s: neither NVIDIA's device plugin nor its DRA driver runs there", plural(len(l.Items), "node"), wholeGPU).
			fix("kubectl get pods -A | grep -i nvidia", "kubectl describe nodes | grep -A12 Allocatable")
	case len(problems) > 0:
		return warn("%s", strings.Join(problems[:min(3, len(problems))], "; ")).with(problems...).fix("kubectl get nodes", "kubectl get pods -A | grep -i nvidia")
	case len(nameless) > 0:
		return warn("the models of the GPUs of %s are not known: GPU feature discovery does not run there", strings.Join(nameless[:min(3, len(nameless))], ", ")).with(detail...).
			fix("kubectl get pods -A | grep -i discovery")
	}
	return ok("%s with %s and %s", plural(len(with), "node"), plural(whole, "GPU"), plural(parts, "MIG instance")).with(detail...)
}

type devices struct {
	whole, parts int
	product      string
}

// published are the GPUs and standing instances that nodes have by NVIDIA's DRA driver in place of the device plugin.
func (x *cluster) published() map[string]devices {
	var l struct {
		Items []struct {
			Spec struct {
				Driver, NodeName string
				Devices          []struct {
					Attributes map[string]struct{ String string }
				}
			}
		}
	}
	x.get("/apis/resource.k8s.io/v1/resourceslices", &l) //nolint:errcheck // then there are none
	out := map[string]devices{}
	for _, s := range l.Items {
		for _, d := range s.Spec.Devices {
			if s.Spec.Driver != "gpu.nvidia.com" {
				continue
			}
			has := out[s.Spec.NodeName]
			if kind := d.Attributes["type"].String; kind == "gpu" {
				has.whole++
			} else if kind == "mig" && d.Attributes["uuid"].String != "" { // else it would be made on demand
				has.parts++
			}
			has.product = d.Attributes["productName"].String
			out[s.Spec.NodeName] = has
		}
	}
	return out
}

// accountAnnotations returns what the server has published on its ServiceAccount.
func (x *cluster) accountAnnotations() (map[string]string, error) {
	var account core.ServiceAccount
	_, err := x.get("/api/v1/namespaces/"+space+"/serviceaccounts/"+space, &account)
	return account.Annotations, err
}

// idle asks whether the server knows which GPUs idle. Where it does not, it has written why on its account: what keeps it
// from an exporter is seen from its place only.
func (x *cluster) idle() Result {
	annotations, err := x.accountAnnotations()
	if err != nil {
		return skip("the server's account is not seen: %s", oneLine(err.Error()))
	}
	said, is := annotations["gpupool.dev/unmeasured"]
	why, commands, _ := strings.Cut(said, "\n")
	switch {
	case !is:
		return skip("no server has said yet whether it knows which GPUs idle")
	case why != "":
		return warn("it is not known whether all GPUs are used: %s", why).fix(strings.Split(commands, "\n")...)
	}
	return ok("the server knows which GPUs idle")
}

func (x *cluster) namespaces() Result {
	var l core.NamespaceList
	switch code, err := x.get("/api/v1/namespaces?labelSelector="+labelHeld+"%3Dtrue", &l); {
	case code == http.StatusForbidden:
		return skip("this account may not list namespaces")
	case err != nil:
		return fail(Start, "the namespaces cannot be listed: %s", oneLine(err.Error()))
	}
	for _, n := range l.Items {
		x.held = append(x.held, n.Name)
	}
	if len(x.held) == 0 {
		return warn("no namespace is in the pool yet: pods get their GPUs past it").fix("kubectl label namespace NAME " + labelHeld + "=true")
	}
	return ok("in the pool: %s", strings.Join(x.held, ", "))
}

// mayNotCreatePods tells RBAC's refusal, which the server's own account gets, from one by admission.
func mayNotCreatePods(err error) bool {
	return err != nil && strings.Contains(err.Error(), `cannot create resource "pods"`)
}

func (x *cluster) gpuPod() Result {
	held, err := x.try(map[string]any{"limits": map[string]string{wholeGPU: "1"}})
	switch {
	case len(x.held) == 0, mayNotCreatePods(err):
		return skip("no namespace to try it in")
	case err != nil && strings.Contains(err.Error(), "pods.gpupool.dev"):
		return fail(Start, "GPU pods are rejected, because the API server cannot reach gpupool's webhook: %s", oneLine(err.Error())).
			fix("kubectl -n " + space + " get pods   # if they are ready, allow traffic from the control plane to their port 8471")
	case err != nil:
		return fail(Start, "a pod with a GPU is refused in %s: %s", x.held[0], oneLine(err.Error())).fix("kubectl apply -f deploy/kubernetes/gate.yaml")
	case !held:
		return fail(Start, "a pod with a GPU does not wait for the pool in %s", x.held[0]).fix(install)
	}
	return ok("a pod with a GPU would wait for its turn")
}

func (x *cluster) plainPod() Result {
	held, err := x.try(nil)
	switch {
	case len(x.held) == 0, mayNotCreatePods(err):
		return skip("no namespace to try it in")
	case err != nil:
		return fail(Start, "a pod without GPUs is refused in %s: %s", x.held[0], oneLine(err.Error())).fix("kubectl apply -f deploy/kubernetes/gate.yaml")
	case held:
		return fail(Start, "a pod without GPUs would wait for the pool in %s", x.held[0]).fix("kubectl apply -f deploy/kubernetes/gate.yaml")
	}
	return ok("a pod without GPUs would not notice the pool")
}

// try lets the apiserver say what would become of a pod, and reports whether it would be held.
func (x *cluster) try(resources map[string]any) (held bool, err error) {
	if len(x.held) == 0 {
		return false, nil
	}
	k := map[string]any{"name": "try", "image": "busybox", "resources": resources, "securityContext": map[string]any{ // Pod Security may require these.
		"runAsNonRoot": true, "allowPrivilegeEscalation": false,
		"capabilities": map[string]any{"drop": []string{"ALL"}}, "seccompProfile": map[string]string{"type": "RuntimeDefault"},
	}}
	pod := map[string]any{"apiVersion": "v1", "kind": "Pod", "metadata": map[string]string{"generateName": "gpupool-doctor-"}, "spec": map[string]any{"containers": []any{k}}}
	var made core.Pod
	_, err = x.api.Ask(x, http.MethodPost, "/api/v1/namespaces/"+x.held[0]+"/pods?dryRun=All", pod, &made)
	return slices.ContainsFunc(made.Spec.SchedulingGates, func(g core.PodSchedulingGate) bool { return g.Name == gate }), err
}
