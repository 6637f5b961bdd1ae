package doctor

import (
	"fmt"
	"maps"
	"net/http"
	"slices"
	"strings"

	"github.com/goccy/go-yaml"
	core "k8s.io/api/core/v1"

	deploy "github.com/gpupool/gpupool/deploy/kubernetes"
)

const applyPolicy = "kubectl apply -f deploy/kubernetes/policy.yaml"

// drift is how the objects in a cluster differ from a manifest of this version.
type drift struct {
	present           int
	missing, outdated []string
}

// manifestDrift compares each admission object of a manifest with the live object. Inside the cluster it skips objects
// that it may not read, because the server's ServiceAccount can read only those that it maintains, and the one that gates pods.
func (cc *clusterChecker) manifestDrift(file string) (drift, error) {
	var d drift
	text, err := deploy.Objects.ReadFile(file)
	if err != nil {
		return d, err
	}
	for document := range strings.SplitSeq(string(text), "\n---\n") {
		var want, live map[string]any
		if err := yaml.Unmarshal([]byte(document), &want); err != nil {
			return d, err
		}
		metadata, _ := want["metadata"].(map[string]any)
		kind, name := fmt.Sprint(want["kind"]), fmt.Sprint(metadata["name"])
		if strings.HasPrefix(kind, "ClusterRole") { // An admin may withhold the right to probe pods.
			continue
		}
		resource := strings.Replace(strings.ToLower(kind)+"s", "policys", "policies", 1)
		switch code, err := cc.get(admissionAPI+"/"+resource+"/"+name, &live); {
		case code == http.StatusForbidden && cc.inCluster: // Skip it.
		case code == http.StatusNotFound:
			d.missing = append(d.missing, kind+" "+name)
		case err != nil:
			return d, err
		case !includes(live, want):
			d.present++
			d.outdated = append(d.outdated, kind+" "+name)
		default:
			d.present++
		}
	}
	return d, nil
}

// includes reports whether a live object has every field of its manifest. The API server adds
// defaults, and the gpupool server maintains clientConfig.
func includes(live, want any) bool {
	switch want := want.(type) {
	case map[string]any:
		fields, _ := live.(map[string]any)
		// No field of the manifest may differ, except clientConfig.
		return !slices.ContainsFunc(slices.Collect(maps.Keys(want)), func(key string) bool {
			return key != "clientConfig" && !includes(fields[key], want[key])
		})
	case []any:
		items, _ := live.([]any)
		return slices.EqualFunc(items, want, includes)
	}
	// Compare scalars as text, ignoring differences in white space.
	return slices.Equal(strings.Fields(fmt.Sprint(live)), strings.Fields(fmt.Sprint(want)))
}

func (d drift) result(healthy Result, fix string) Result {
	switch {
	case len(d.missing) > 0:
		return fail(BlocksStart, "not installed: %s", strings.Join(d.missing, ", ")).withFix(fix)
	case len(d.outdated) > 0:
		return warn("edited, or from another version of gpupool: %s", strings.Join(d.outdated, ", ")).withFix(fix)
	}
	return healthy
}

func (cc *clusterChecker) checkWebhook() Result {
	d, err := cc.manifestDrift("gate.yaml")
	if err != nil {
		return fail(BlocksStart, "cannot read the admission configuration: %s", brief(err))
	}
	return d.result(ok("the admission webhook is installed"), applyManifests)
}

// checkPolicies checks the optional admission policies. Either all or none of them must be installed.
func (cc *clusterChecker) checkPolicies() Result {
	var api struct{ Resources []struct{ Name string } }
	if _, err := cc.get(admissionAPI, &api); err != nil {
		return fail(BlocksStart, "cannot list the admission APIs: %s", brief(err))
	}
	if !slices.Contains(api.Resources, struct{ Name string }{"mutatingadmissionpolicies"}) {
		return skip("the webhook gates pods; admission policies need Kubernetes 1.36")
	}
	d, err := cc.manifestDrift("policy.yaml")
	switch {
	case err != nil:
		return fail(BlocksStart, "cannot read the admission policies: %s", brief(err))
	case d.present == 0:
		return skip("the webhook gates pods; to accept GPU pods while gpupool is down, run helm upgrade or %s", applyPolicy)
	}
	return d.result(ok("admission policies gate pods without calling the webhook"), applyPolicy)
}

func podCondition(p *core.Pod, kind core.PodConditionType) core.PodCondition {
	for _, c := range p.Status.Conditions {
		if c.Type == kind {
			return c
		}
	}
	return core.PodCondition{}
}

func (cc *clusterChecker) checkServerPods() Result {
	var l core.PodList
	if _, err := cc.get(serverPodsPath, &l); err != nil {
		return fail(BlocksStart, "cannot list the server's pods: %s", brief(err))
	}
	if len(l.Items) == 0 {
		return warn("no server runs in the namespace %s: GPU pods do not start until one does, here or elsewhere", serverName).withFix(applyManifests)
	}
	var ready []string
	var unready []core.Pod
	for _, p := range l.Items {
		if podCondition(&p, core.PodReady).Status == core.ConditionTrue {
			ready = append(ready, p.Name)
		} else {
			unready = append(unready, p)
		}
	}
	if len(unready) == 0 {
		return ok("ready: %s", strings.Join(ready, ", "))
	}
	why, fix := cc.whyNotReady(&unready[0])
	if len(ready) > 0 {
		return warn("pod %s is not ready: %s", unready[0].Name, why).withFix(fix...)
	}
	return fail(BlocksStart, "pod %s is not ready, so no GPU pod starts: %s", unready[0].Name, why).withFix(fix...)
}

func (cc *clusterChecker) whyNotReady(p *core.Pod) (reason string, fix []string) {
	kubectl := "kubectl -n " + serverName + " "
	name := p.Name
	var set struct {
		Status struct{ UpdateRevision string }
	}
	_, err := cc.get("/apis/apps/v1/namespaces/"+serverName+"/statefulsets/"+serverName, &set)
	if err == nil && set.Status.UpdateRevision != p.Labels["controller-revision-hash"] {
		return "it has an outdated spec, and a StatefulSet does not replace a pod that is not ready", []string{kubectl + "delete pod " + name}
	}
	if p.Spec.NodeName == "" {
		if reason := cc.whyNoVolume("data-" + name); reason != "" {
			return reason, []string{
				"kubectl get storageclass",
				"kubectl annotate storageclass NAME storageclass.kubernetes.io/is-default-class=true",
			}
		}
	}
	reason = "it is " + strings.ToLower(string(p.Status.Phase)) + " and has not passed its readiness probe"
	if c := podCondition(p, core.PodScheduled); c.Message != "" {
		reason = firstLine(c.Message)
	}
	for _, c := range p.Status.ContainerStatuses {
		if waiting := c.State.Waiting; waiting != nil && waiting.Reason != "" {
			reason = strings.TrimSuffix(waiting.Reason+": "+firstLine(waiting.Message), ": ")
		}
	}
	return reason, []string{kubectl + "describe pod " + name, kubectl + "logs " + name}
}

// whyNoVolume explains a PersistentVolumeClaim that nothing will provision, or returns "".
func (cc *clusterChecker) whyNoVolume(name string) string {
	var claim struct {
		Spec struct{ StorageClassName, VolumeName string }
	}
	if _, err := cc.get("/api/v1/namespaces/"+serverName+"/persistentvolumeclaims/"+name, &claim); err != nil || claim.Spec.VolumeName != "" {
		return ""
	}
	class := claim.Spec.StorageClassName
	if class == "" {
		return "the cluster has no default StorageClass for its volume " + name + "; set one, or create a PersistentVolume"
	}
	if code, _ := cc.get("/apis/storage.k8s.io/v1/storageclasses/"+class, nil); code == http.StatusNotFound {
		return "the StorageClass " + class + " of its volume " + name + " does not exist"
	}
	return ""
}

// workload holds the fields that the checks need of a DaemonSet or a StatefulSet.
type workload struct {
	Metadata struct{ Namespace, Name string }
	Spec     struct{ Template core.PodTemplateSpec }
}

func (w *workload) toleratesTaint() bool {
	return slices.ContainsFunc(w.Spec.Template.Spec.Tolerations, func(t core.Toleration) bool {
		return t.Key == managedLabel || t.Key == "" && t.Operator == "Exists"
	})
}

// checkTaints names the taints that keep gpupool's pods off GPU nodes, and then checks gpupool's own taint.
func (cc *clusterChecker) checkTaints() Result {
	own := cc.checkOwnTaint()
	nodes := cc.untoleratedTaints()
	if len(nodes) == 0 {
		return own
	}
	var problems, fix []string
	for _, taint := range slices.Sorted(maps.Keys(nodes)) {
		problems = append(problems, fmt.Sprintf("the taint %s keeps gpupool's pods off %d of %s", taint, len(nodes[taint]), plural(len(cc.gpuNodes), "GPU node")))
		fix = append(fix, fmt.Sprintf("kubectl taint node %s %s-   # or add its key to kubernetes.tolerate", nodes[taint][0], taint))
	}
	if own.Level == Warn {
		problems = append(problems, own.Text)
		fix = append(fix, own.Fix...)
	}
	return warn("%s", strings.Join(problems, "; ")).withFix(fix...)
}

// untoleratedTaints lists GPU nodes by each taint that the server does not tolerate. It leaves out those that Kubernetes
// sets for a node's passing conditions, such as a cordon.
func (cc *clusterChecker) untoleratedTaints() map[string][]string {
	annotations, _ := cc.accountAnnotations() // The idle check reports the error.
	tolerated := append(strings.Split(annotations["gpupool.dev/tolerated"], ","), managedLabel, gpuResource)
	nodes := map[string][]string{}
	for _, n := range cc.gpuNodes {
		for _, t := range n.Spec.Taints {
			isCondition := strings.HasPrefix(t.Key, "node.kubernetes.io/")
			if !isCondition && t.Effect != core.TaintEffectPreferNoSchedule && !slices.Contains(tolerated, t.Key) {
				nodes[t.ToString()] = append(nodes[t.ToString()], n.Name)
			}
		}
	}
	return nodes
}

// checkOwnTaint finds required workloads that do not tolerate gpupool's taint. Their pods keep running after the taint is
// set, so nothing else shows the problem before their next restart.
func (cc *clusterChecker) checkOwnTaint() Result {
	if cc.taintedNodes == 0 {
		return skip("no GPU node has the taint %s, so pods of other namespaces can take GPUs", managedLabel)
	}
	var daemons struct{ Items []workload }
	if _, err := cc.get("/apis/apps/v1/daemonsets", &daemons); err != nil {
		return skip("cannot list DaemonSets: %s", brief(err))
	}
	var names, fix []string
	check := func(kind string, w *workload) {
		if !w.toleratesTaint() {
			names = append(names, w.Metadata.Namespace+"/"+w.Metadata.Name)
			fix = append(fix, fmt.Sprintf("kubectl -n %s edit %s %s   # tolerate {key: %s, operator: Exists}",
				w.Metadata.Namespace, kind, w.Metadata.Name, managedLabel))
		}
	}
	for _, daemon := range daemons.Items {
		name := daemon.Metadata.Name
		if slices.ContainsFunc([]string{"nvidia", "feature-discovery", "dcgm"}, func(word string) bool { return strings.Contains(name, word) }) {
			check("daemonset", &daemon)
		}
	}
	var server workload
	if _, err := cc.get("/apis/apps/v1/namespaces/"+serverName+"/statefulsets/"+serverName, &server); err == nil {
		check("statefulset", &server)
	}
	if len(names) > 0 {
		return warn("the taint %s keeps %s from restarting on GPU nodes", managedLabel, strings.Join(names, ", ")).withFix(fix...)
	}
	return ok("gpupool and NVIDIA's DaemonSets tolerate the taint on %s", plural(cc.taintedNodes, "node"))
}

// checkDRA checks that GPUs of NVIDIA's DRA driver can be requested as nvidia.com/gpu.
func (cc *clusterChecker) checkDRA() Result {
	if code, _ := cc.get("/apis/resource.k8s.io/v1", nil); code == http.StatusNotFound {
		if _, err := cc.get("/apis/resource.k8s.io", nil); err == nil {
			return warn("the cluster has only the beta API of DRA: gpupool manages a DRA driver's GPUs from Kubernetes 1.34")
		}
		return skip("DRA needs Kubernetes 1.34")
	}
	if len(cc.draDevices()) == 0 {
		return skip("no GPUs come from NVIDIA's DRA driver")
	}
	var class struct {
		Spec struct{ ExtendedResourceName string }
	}
	if code, _ := cc.get("/apis/resource.k8s.io/v1/deviceclasses/gpu.nvidia.com", &class); code == http.StatusForbidden {
		return skip("this account may not read DeviceClasses")
	}
	annotations, _ := cc.accountAnnotations() // The idle check reports the error.
	// Either Kubernetes maps the resource to the DeviceClass, or gpupool turns such requests into ResourceClaims. The
	// annotation lists the resources for which gpupool does so.
	if class.Spec.ExtendedResourceName != gpuResource &&
		!slices.Contains(strings.Split(annotations["gpupool.dev/claimed"], ","), gpuResource) {
		return warn("pods that request %s cannot get the DRA driver's GPUs: "+
			"set kubernetes.exact_devices, or enable the feature gate DRAExtendedResource", gpuResource)
	}
	return ok("pods that request %s can get the DRA driver's GPUs", gpuResource)
}
