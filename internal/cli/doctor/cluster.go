package doctor

import (
	"context"
	"fmt"
	"net/http"
	"slices"
	"strconv"
	"strings"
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

// cluster is what the checks of one share.
type cluster struct {
	context.Context //nolint:containedctx // of one examination

	api    Apiserver
	inside bool     // this runs in a pod, as the server does
	held   []string // namespaces whose pods wait for the pool
}

// ExamineCluster makes every check of a cluster, in order. It makes nothing there: pods are only tried.
func ExamineCluster(ctx context.Context, api Apiserver, inside bool) Report {
	x := &cluster{Context: ctx, api: api, inside: inside}
	var r Report
	for _, c := range []struct {
		name string
		run  func() Result
	}{
		{"apiserver", x.apiserver}, {"rights", x.rights}, {"nodes", x.nodes}, {"gate", x.gate}, {"server", x.server}, {"idle", x.idle}, {"namespaces", x.namespaces},
		{"gpu-pod", x.gpuPod}, {"plain-pod", x.plainPod},
	} {
		res := c.run()
		res.Group, res.Check = "Cluster", c.name
		if r.add(res); c.name == "apiserver" && res.Level == Fail {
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
	var kinds struct{ Resources []struct{ Name string } }
	_, err := x.get(admission, &kinds)
	if err != nil || !slices.ContainsFunc(kinds.Resources, func(k struct{ Name string }) bool { return k.Name == "mutatingadmissionpolicies" }) {
		return fail(Start, "Kubernetes %s at %s cannot hold pods by itself: 1.36 or later is needed", v.GitVersion, x.api.Where())
	}
	return ok("Kubernetes %s at %s", v.GitVersion, x.api.Where())
}

// needs are the rights without which the server does not do its work. The last ones are only in its own namespace.
var needs = []struct{ verb, group, resource, name, namespace string }{
	{"list", "", "nodes", "", ""}, {"watch", "", "pods", "", ""}, {"patch", "", "pods", "", ""}, {"create", "", "pods/eviction", "", ""}, {"create", "", "events", "", ""},
	{"watch", "resource.k8s.io", "resourceslices", "", ""}, {"patch", "batch", "jobs", "", ""}, {"get", "apps", "replicasets", "", ""}, {"get", "admissionregistration.k8s.io", "mutatingadmissionpolicybindings", "gpupool", ""},
	{"create", "resource.k8s.io", "resourceclaims", "", ""}, {"update", "resource.k8s.io", "resourceclaims/binding", "", ""},
	{"watch", "", "persistentvolumes", "", ""}, {"watch", "", "persistentvolumeclaims", "", ""},
	{"watch", "storage.k8s.io", "storageclasses", "", ""},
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

func (x *cluster) nodes() Result {
	var l struct {
		Items []struct {
			Metadata struct {
				Name   string
				Labels map[string]string
			}
			Status struct{ Allocatable map[string]string }
		}
	}
	if _, err := x.get("/api/v1/nodes", &l); err != nil {
		return fail(GPUs, "the nodes cannot be listed: %s", oneLine(err.Error()))
	}
	published := x.published()
	var with, nameless, detail []string
	whole, parts := 0, 0
	for _, n := range l.Items {
		w, p := 0, 0
		for r, amount := range n.Status.Allocatable { // order: sums
			k, _ := strconv.Atoi(amount) // GPUs are counted
			if r == wholeGPU {
				w += k
			} else if strings.HasPrefix(r, partOfGPUs) {
				p += k
			}
		}
		product := n.Metadata.Labels["nvidia.com/gpu.product"]
		if d, is := published[n.Metadata.Name]; w+p == 0 && is {
			w, p, product = d.whole, d.parts, d.product
		}
		if w+p == 0 && published[n.Metadata.Name].product == "" {
			continue
		}
		whole, parts, with = whole+w, parts+p, append(with, n.Metadata.Name)
		if product == "" {
			nameless = append(nameless, n.Metadata.Name)
		}
		detail = append(detail, fmt.Sprintf("%s: %d GPUs, %d MIG instances, %s", n.Metadata.Name, w, p, product))
	}
	switch {
	case len(with) == 0:
		return fail(GPUs, "none of %s offers %s: neither NVIDIA's device plugin nor its DRA driver runs there", plural(len(l.Items), "node"), wholeGPU).
			fix("kubectl get pods -A | grep -i nvidia", "kubectl describe nodes | grep -A12 Allocatable")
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

func (x *cluster) gate() Result {
	for _, path := range []string{"/mutatingadmissionpolicybindings/gpupool", "/mutatingadmissionpolicies/gpupool"} {
		switch code, err := x.get(admission+path, nil); {
		case code == http.StatusNotFound:
			return fail(Start, "pods do not wait for the pool: its gate is not installed").fix(install)
		case code == http.StatusForbidden && x.inside: // the first one may be seen, and is what counts
			return ok("pods wait at the gate")
		case err != nil:
			return fail(Start, "the gate is not seen: %s", oneLine(err.Error()))
		}
	}
	return ok("pods wait at the gate")
}

func (x *cluster) server() Result {
	var l struct {
		Items []struct {
			Metadata struct{ Name string }
			Status   struct {
				Phase      string
				Conditions []struct{ Type, Status string }
			}
		}
	}
	if _, err := x.get("/api/v1/namespaces/"+space+"/pods?labelSelector=app%3Dgpupool", &l); err != nil {
		return fail(Start, "the server's pod is not seen: %s", oneLine(err.Error()))
	}
	for _, p := range l.Items {
		for _, c := range p.Status.Conditions {
			if c.Type == "Ready" && c.Status == "True" {
				return ok("pod %s serves", p.Metadata.Name)
			}
		}
	}
	if len(l.Items) == 0 {
		return warn("no server runs in the namespace %s: pods wait until one does, here or elsewhere", space).fix(install)
	}
	p := l.Items[0]
	return fail(Start, "pod %s does not serve, and is %s: pods with GPUs wait until it does", p.Metadata.Name, strings.ToLower(p.Status.Phase)).
		fix("kubectl -n "+space+" describe pod "+p.Metadata.Name, "kubectl -n "+space+" logs "+p.Metadata.Name)
}

// idle asks whether the server knows which GPUs idle. Where it does not, it has written why on its account: what keeps it
// from an exporter is seen from its place only.
func (x *cluster) idle() Result {
	var a struct {
		Metadata struct{ Annotations map[string]string }
	}
	if _, err := x.get("/api/v1/namespaces/"+space+"/serviceaccounts/"+space, &a); err != nil {
		return skip("the server's account is not seen: %s", oneLine(err.Error()))
	}
	said, is := a.Metadata.Annotations["gpupool.dev/unmeasured"]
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
	var l struct {
		Items []struct{ Metadata struct{ Name string } }
	}
	switch code, err := x.get("/api/v1/namespaces?labelSelector="+labelHeld+"%3Dtrue", &l); {
	case code == http.StatusForbidden:
		return skip("this account may not list namespaces")
	case err != nil:
		return fail(Start, "the namespaces cannot be listed: %s", oneLine(err.Error()))
	}
	for _, n := range l.Items {
		x.held = append(x.held, n.Metadata.Name)
	}
	if len(x.held) == 0 {
		return warn("no namespace is in the pool yet: pods get their GPUs past it").fix("kubectl label namespace NAME " + labelHeld + "=true")
	}
	return ok("in the pool: %s", strings.Join(x.held, ", "))
}

func (x *cluster) gpuPod() Result {
	held, err := x.try(map[string]any{"limits": map[string]string{wholeGPU: "1"}})
	switch {
	case len(x.held) == 0:
		return skip("no namespace to try it in")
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
	case len(x.held) == 0:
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
	k := map[string]any{"name": "try", "image": "busybox", "resources": resources}
	pod := map[string]any{"apiVersion": "v1", "kind": "Pod", "metadata": map[string]string{"generateName": "gpupool-doctor-"}, "spec": map[string]any{"containers": []any{k}}}
	var made struct {
		Spec struct{ SchedulingGates []struct{ Name string } }
	}
	_, err = x.api.Ask(x, http.MethodPost, "/api/v1/namespaces/"+x.held[0]+"/pods?dryRun=All", pod, &made)
	return slices.ContainsFunc(made.Spec.SchedulingGates, func(g struct{ Name string }) bool { return g.Name == gate }), err
}
