package doctor

import (
	"context"
	"fmt"
	"net/http"
	"slices"
	"strings"

	core "k8s.io/api/core/v1"
)

// APIServer is a JSON client of the Kubernetes API server.
type APIServer interface {
	// Where returns the API server's address, for messages.
	Where() string
	// Request sends one request and returns its HTTP status, or 0 if there was no response.
	Request(ctx context.Context, method, path string, body, response any) (int, error)
}

// Names that the manifests in deploy/kubernetes and NVIDIA's device plugin use.
const (
	serverName        = "gpupool" // of both the server's namespace and its ServiceAccount
	applyManifests    = "kubectl apply -k deploy/kubernetes"
	managedLabel      = "gpupool.dev/managed"
	schedulingGate    = "gpupool.dev/placement"
	admissionAPI      = "/apis/admissionregistration.k8s.io/v1"
	accountPath       = "/api/v1/namespaces/" + serverName + "/serviceaccounts/" + serverName
	serverPodsPath    = "/api/v1/namespaces/" + serverName + "/pods?labelSelector=app%3Dgpupool"
	gpuResource       = "nvidia.com/gpu"
	migResourcePrefix = "nvidia.com/mig-"
)

// oldestMinor is the oldest Kubernetes 1.x that gpupool supports.
const oldestMinor = 32

// clusterChecker holds the state of one run of the cluster checks. Later checks use the findings of earlier ones.
type clusterChecker struct {
	context.Context

	api               APIServer
	inCluster         bool     // doctor runs in a pod, with the server's ServiceAccount
	managedNamespaces []string // namespaces whose GPU pods are gated

	taintedNodes int // the number of GPU nodes with gpupool's taint
	gpuNodes     []core.Node
}

// ExamineCluster runs the cluster checks in order. It creates nothing: test pods are submitted as dry runs.
func ExamineCluster(ctx context.Context, api APIServer, inCluster bool) (r Report) {
	x := &clusterChecker{Context: ctx, api: api, inCluster: inCluster}
	for _, c := range []struct {
		name string
		run  func() Result
	}{
		{"apiserver", x.checkAPIServer}, {"rights", x.checkRBAC}, {"nodes", x.checkNodes}, {"dra", x.checkDRA}, {"taints", x.checkTaints},
		{"gate", x.checkWebhook}, {"policy", x.checkPolicies}, {"server", x.checkServerPods}, {"account", x.checkAccount},
		{"idle", x.checkIdleDetection}, {"namespaces", x.checkNamespaces}, {"tenants", x.checkNamesakes}, {"budgets", x.checkBudgets},
		{"gpu-pod", x.checkGPUPod}, {"plain-pod", x.checkCPUPod},
	} {
		res := c.run()
		r.add("Cluster", c.name, res)
		if c.name == "apiserver" && res.Level == Fail {
			break
		}
	}
	r.Verdict = "gpupool shares the GPUs of this cluster"
	if r.Failed > 0 {
		r.Verdict = clusterIsUnusable
	}
	return r
}

func (cc *clusterChecker) get(path string, response any) (int, error) {
	return cc.api.Request(cc, http.MethodGet, path, nil, response)
}

func (cc *clusterChecker) checkAPIServer() Result {
	var v struct{ GitVersion string }
	if code, err := cc.get("/version", &v); code == http.StatusUnauthorized {
		return cc.refusedDoctor()
	} else if err != nil {
		return fail(BlocksStart, "the cluster at %s does not answer: %s",
			cc.api.Where(), brief(err)).withFix("kubectl cluster-info")
	}
	var minor int
	if _, err := fmt.Sscanf(v.GitVersion, "v1.%d", &minor); err == nil && minor < oldestMinor {
		return fail(BlocksStart, "Kubernetes %s at %s is too old: gpupool needs 1.%d or later", v.GitVersion, cc.api.Where(), oldestMinor)
	}
	return ok("Kubernetes %s at %s", v.GitVersion, cc.api.Where())
}

// requiredPermissions lists the RBAC permissions that the server requires. An empty namespace means cluster-wide.
var requiredPermissions = []struct{ verb, group, resource, name, namespace string }{
	{"list", "", "nodes", "", ""},
	{"watch", "", "pods", "", ""},
	{"patch", "", "pods", "", ""},
	{"create", "", "pods/eviction", "", ""},
	{"create", "", "events", "", ""},
	{"watch", "resource.k8s.io", "resourceslices", "", ""},
	{"watch", "batch", "jobs", "", ""},
	{"patch", "batch", "jobs", "", ""},
	{"get", "apps", "replicasets", "", ""},
	{"get", "admissionregistration.k8s.io", "mutatingadmissionpolicybindings", "gpupool", ""},
	{"create", "resource.k8s.io", "resourceclaims", "", ""},
	{"update", "resource.k8s.io", "resourceclaims/binding", "", ""},
	{"watch", "", "persistentvolumes", "", ""},
	{"watch", "", "persistentvolumeclaims", "", ""},
	{"watch", "storage.k8s.io", "storageclasses", "", ""},
	{"list", "", "namespaces", "", ""},
	{"watch", "", "resourcequotas", "", ""},
	{"list", "policy", "poddisruptionbudgets", "", ""},
	{"patch", "admissionregistration.k8s.io", "mutatingwebhookconfigurations", "zz-gpupool", ""},
	{"patch", "admissionregistration.k8s.io", "mutatingwebhookconfigurations", "gpupool-jobs", ""},
	{"create", "", "secrets", "", serverName},
	{"update", "", "secrets", "gpupool-webhook", serverName},
	{"watch", "", "serviceaccounts", "gpupool", serverName},
	{"create", "", "pods", "", serverName},
	{"delete", "", "pods", "", serverName},
	{"get", "", "pods/log", "", serverName},
	{"create", "", "pods/exec", "", serverName},
	{"get", "", "serviceaccounts", "gpupool", serverName},
	{"patch", "", "serviceaccounts", "gpupool", serverName},
}

// checkRBAC verifies the permissions of the server's ServiceAccount with access reviews.
func (cc *clusterChecker) checkRBAC() Result {
	subject := "this account"
	path := "selfsubjectaccessreviews"
	user := ""
	if !cc.inCluster {
		subject = "the server's account"
		path = "subjectaccessreviews"
		user = "system:serviceaccount:" + serverName + ":" + serverName
	}
	var missing []string
	for _, n := range requiredPermissions {
		resource, sub, _ := strings.Cut(n.resource, "/")
		attributes := map[string]string{
			"verb":        n.verb,
			"group":       n.group,
			"resource":    resource,
			"subresource": sub,
			"name":        n.name,
			"namespace":   n.namespace,
		}
		spec := map[string]any{"resourceAttributes": attributes}
		if user != "" {
			spec["user"] = user
			spec["groups"] = []string{"system:serviceaccounts", "system:serviceaccounts:" + serverName, "system:authenticated"}
		}
		var response struct{ Status struct{ Allowed bool } }
		if code, err := cc.api.Request(cc, http.MethodPost, "/apis/authorization.k8s.io/v1/"+path, map[string]any{"spec": spec}, &response); code == http.StatusForbidden {
			return skip("only a cluster admin can review another account's permissions")
		} else if err != nil {
			return fail(BlocksStart, "cannot review the permissions of %s: %s", subject, brief(err))
		}
		if !response.Status.Allowed {
			missing = append(missing, n.verb+" "+n.resource)
		}
	}
	if len(missing) > 0 {
		return fail(BlocksStart, "%s may not %s", subject, strings.Join(missing, ", ")).withFix(applyManifests)
	}
	return ok("%s has the %d permissions that it needs", subject, len(requiredPermissions))
}

func countGPUs(resources core.ResourceList) (whole, instances int) {
	for name, amount := range resources { // map order is irrelevant: sums
		n := int(amount.Value())
		if name == gpuResource {
			whole += n
		} else if strings.HasPrefix(string(name), migResourcePrefix) {
			instances += n
		}
	}
	return whole, instances
}

// nodeProblem explains why some of a node's GPUs cannot be used, or returns "".
func nodeProblem(n *core.Node) string {
	if slices.ContainsFunc(n.Status.Conditions, func(c core.NodeCondition) bool { return c.Type == core.NodeReady && c.Status != core.ConditionTrue }) {
		return n.Name + " is not ready"
	}
	whole, instances := countGPUs(n.Status.Capacity)
	usableWhole, usableInstances := countGPUs(n.Status.Allocatable)
	if unusable := whole + instances - usableWhole - usableInstances; unusable > 0 {
		return fmt.Sprintf("%s has %s, or its device plugin is down", n.Name, plural(unusable, "unhealthy GPU"))
	}
	return ""
}

func (cc *clusterChecker) checkNodes() Result {
	var l core.NodeList
	if _, err := cc.get("/api/v1/nodes", &l); err != nil {
		return fail(BlocksGPUs, "the nodes cannot be listed: %s", brief(err))
	}

	draByNode := cc.draDevices()
	var unlabelled, problems, detail []string
	whole, instances := 0, 0
	for _, n := range l.Items {
		nodeGPUs, nodeInstances := countGPUs(n.Status.Capacity)
		product := n.Labels["nvidia.com/gpu.product"]
		// If the device plugin advertises nothing on this node, use the DRA driver's devices.
		if d, found := draByNode[n.Name]; nodeGPUs+nodeInstances == 0 && found {
			nodeGPUs = d.whole
			nodeInstances = d.instances
			product = d.product
		}
		// Skip nodes without GPUs. A DRA node that only creates MIG instances on demand counts none, but has a product.
		if nodeGPUs+nodeInstances == 0 && draByNode[n.Name].product == "" {
			continue
		}
		whole += nodeGPUs
		instances += nodeInstances
		cc.gpuNodes = append(cc.gpuNodes, n)
		if slices.ContainsFunc(n.Spec.Taints, func(t core.Taint) bool { return t.Key == managedLabel }) {
			cc.taintedNodes++
		}
		if problem := nodeProblem(&n); problem != "" {
			problems = append(problems, problem)
		}
		if product == "" {
			unlabelled = append(unlabelled, n.Name)
		}
		detail = append(detail, fmt.Sprintf("%s: %d GPUs, %d MIG instances, %s", n.Name, nodeGPUs, nodeInstances, product))
	}
	switch {
	case len(cc.gpuNodes) == 0:
		return fail(BlocksGPUs, "none of %s offers %s: neither NVIDIA's device plugin nor its DRA driver runs there",
			plural(len(l.Items), "node"), gpuResource).
			withFix("kubectl get pods -A | grep -i nvidia", "kubectl describe nodes | grep -A12 Allocatable")
	case len(problems) > 0:
		return warn("%s", strings.Join(problems[:min(3, len(problems))], "; ")).withDetail(problems...).withFix("kubectl get nodes",
			"kubectl get pods -A | grep -i nvidia")
	case len(unlabelled) > 0:
		return warn("the GPU models of %s are unknown: GPU feature discovery does not run there",
			strings.Join(unlabelled[:min(3, len(unlabelled))], ", ")).withDetail(detail...).
			withFix("kubectl get pods -A | grep -i discovery")
	}
	return ok("%s with %s and %s", plural(len(cc.gpuNodes), "node"), plural(whole, "GPU"),
		plural(instances, "MIG instance")).withDetail(detail...)
}

type nodeDevices struct {
	whole, instances int
	product          string
}

// draDevices counts, by node, the GPUs and existing MIG instances in the ResourceSlices of NVIDIA's DRA driver.
func (cc *clusterChecker) draDevices() map[string]nodeDevices {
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
	cc.get("/apis/resource.k8s.io/v1/resourceslices", &l) //nolint:errcheck // a cluster without DRA has no such devices
	out := map[string]nodeDevices{}
	for _, s := range l.Items {
		for _, d := range s.Spec.Devices {
			if s.Spec.Driver != "gpu.nvidia.com" {
				continue
			}
			count := out[s.Spec.NodeName]
			if kind := d.Attributes["type"].String; kind == "gpu" {
				count.whole++
			} else if kind == "mig" && d.Attributes["uuid"].String != "" { // An instance without a UUID is created on demand.
				count.instances++
			}
			count.product = d.Attributes["productName"].String
			out[s.Spec.NodeName] = count
		}
	}
	return out
}

// accountAnnotations returns the status annotations that the server keeps on its ServiceAccount.
func (cc *clusterChecker) accountAnnotations() (map[string]string, error) {
	var account core.ServiceAccount
	_, err := cc.get(accountPath, &account)
	return account.Annotations, err
}

// checkIdleDetection checks that the server can measure GPU utilization. Only the server can test its route to the
// exporters, so it publishes the result in an annotation: a line with the problem, then commands that fix it.
func (cc *clusterChecker) checkIdleDetection() Result {
	annotations, err := cc.accountAnnotations()
	if err != nil {
		return skip("cannot read the server's ServiceAccount: %s", brief(err))
	}
	status, found := annotations["gpupool.dev/unmeasured"]
	problem, commands, _ := strings.Cut(status, "\n")
	switch {
	case !found:
		return skip("no server has reported yet whether it can measure GPU utilization")
	case problem != "":
		return warn("the utilization of some GPUs is not measured: %s", problem).withFix(strings.Split(commands, "\n")...)
	}
	return ok("the server measures GPU utilization")
}

func (cc *clusterChecker) checkNamespaces() Result {
	var l core.NamespaceList
	switch code, err := cc.get("/api/v1/namespaces?labelSelector="+managedLabel+"%3Dtrue", &l); {
	case code == http.StatusForbidden:
		return skip("this account may not list namespaces")
	case err != nil:
		return fail(BlocksStart, "the namespaces cannot be listed: %s", brief(err))
	}
	for _, n := range l.Items {
		cc.managedNamespaces = append(cc.managedNamespaces, n.Name)
	}
	if len(cc.managedNamespaces) == 0 {
		return warn("no namespace is managed yet, so all pods bypass gpupool").withFix("kubectl label namespace NAME " + managedLabel + "=true")
	}
	return ok("managed namespaces: %s", strings.Join(cc.managedNamespaces, ", "))
}

// mayNotCreatePods distinguishes an RBAC denial, which the server's own account gets, from an admission failure.
func mayNotCreatePods(err error) bool {
	return err != nil && strings.Contains(err.Error(), `cannot create resource "pods"`)
}

func (cc *clusterChecker) checkGPUPod() Result {
	gated, err := cc.dryRunPod(map[string]any{"limits": map[string]string{gpuResource: "1"}})
	switch {
	case len(cc.managedNamespaces) == 0, mayNotCreatePods(err):
		return skip("there is no managed namespace in which this account can create a pod")
	case err != nil && strings.Contains(err.Error(), "pods.gpupool.dev"):
		return fail(BlocksStart, "GPU pods are rejected, because the API server cannot reach gpupool's webhook: %s",
			brief(err)).
			withFix("kubectl -n " + serverName + " get pods   # if they are ready, allow traffic from the control plane to their port 8471")
	case err != nil:
		return fail(BlocksStart, "a pod with a GPU is refused in %s: %s",
			cc.managedNamespaces[0], brief(err)).withFix("kubectl apply -f deploy/kubernetes/gate.yaml")
	case !gated:
		return fail(BlocksStart, "a pod with a GPU would not be gated in %s", cc.managedNamespaces[0]).withFix(applyManifests)
	}
	return ok("a pod with a GPU would be gated and queued")
}

func (cc *clusterChecker) checkCPUPod() Result {
	gated, err := cc.dryRunPod(nil)
	switch {
	case len(cc.managedNamespaces) == 0, mayNotCreatePods(err):
		return skip("there is no managed namespace in which this account can create a pod")
	case err != nil:
		return fail(BlocksStart, "a pod without GPUs is refused in %s: %s",
			cc.managedNamespaces[0], brief(err)).withFix("kubectl apply -f deploy/kubernetes/gate.yaml")
	case gated:
		return fail(BlocksStart, "a pod without GPUs would be gated in %s",
			cc.managedNamespaces[0]).withFix("kubectl apply -f deploy/kubernetes/gate.yaml")
	}
	return ok("a pod without GPUs would bypass gpupool")
}

// dryRunPod creates a pod as a dry run, and reports whether admission added gpupool's scheduling gate.
func (cc *clusterChecker) dryRunPod(resources map[string]any) (gated bool, err error) {
	if len(cc.managedNamespaces) == 0 {
		return false, nil
	}
	container := map[string]any{"name": "try", "image": "busybox", "resources": resources, "securityContext": map[string]any{ // Pod Security may require these.
		"runAsNonRoot": true, "allowPrivilegeEscalation": false,
		"capabilities": map[string]any{"drop": []string{"ALL"}}, "seccompProfile": map[string]string{"type": "RuntimeDefault"},
	}}
	pod := map[string]any{
		"apiVersion": "v1",
		"kind":       "Pod",
		"metadata":   map[string]string{"generateName": "gpupool-doctor-"},
		"spec":       map[string]any{"containers": []any{container}},
	}
	var admitted core.Pod
	_, err = cc.api.Request(cc, http.MethodPost, "/api/v1/namespaces/"+cc.managedNamespaces[0]+"/pods?dryRun=All", pod, &admitted)
	return slices.ContainsFunc(admitted.Spec.SchedulingGates, func(g core.PodSchedulingGate) bool { return g.Name == schedulingGate }), err
}
