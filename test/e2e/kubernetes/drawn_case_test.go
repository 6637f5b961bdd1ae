package kubernetes

import (
	"fmt"
	"math/rand/v2"
	"slices"
)

const (
	labelSide     = "side" // on nodes: the namespace whose pods run there
	labelZone     = "topology.kubernetes.io/zone"
	labelHostname = "kubernetes.io/hostname"
	drawnPriority = "drawn-high"
	rival         = "-rival" // the second tenant of a side
	nodeCPUs      = 16
)

// drawnCase is a small cluster, its workloads and a fault of its first node.
type drawnCase struct {
	Seed      int
	Nodes     []drawnNode
	Workloads []drawnWorkload
	Quota     int // GPUs of a ResourceQuota, or 0
	Fault     string
	Restart   string // the step of the run before which the server is killed, or ""

	Relabel       string // what happens to the GPU labels of its last node
	RivalHasQuota bool   // a ResourceQuota that is never reached
	Outage        int    // the server is down while this workload is created, and the earlier Jobs are applied again; 0 for none
}

type drawnNode struct {
	GPUs    int
	Tainted bool
}

type drawnWorkload struct {
	Name, Kind, Wish        string
	Pods, GPUs, CPUs        int
	Tolerates, High, Budget bool
	Tenant                  string // the suffix of its namespace

	Deadline, Downloads bool
	Policy              string
	Manifest, Sync      string // what a Job's manifest says of suspend, and how it is applied again; see drawn_syncs_test.go
}

func oneOf[T any](r *rand.Rand, all ...T) T { return all[r.IntN(len(all))] }

func drawCase(seed int) drawnCase {
	r := rand.New(rand.NewPCG(uint64(seed), 0))
	c := drawnCase{Seed: seed, Quota: oneOf(r, 0, 0, 0, 2, 6), Fault: oneOf(r, "drain", "drain", "node loss", "node loss", "pods deleted")}
	for range 2 + r.IntN(3) {
		c.Nodes = append(c.Nodes, drawnNode{GPUs: oneOf(r, 1, 2, 4, 4), Tainted: r.IntN(4) == 0})
	}
	for i := range 2 + r.IntN(3) {
		w := drawnWorkload{
			Kind: oneOf(r, "job", "job", "sweep", "gang", "deployment", "statefulset", "pod"),
			Wish: oneOf(r, "", "", "", "zone", "preferred zone", "anti-affinity", "spread", "soft spread"),
			Pods: oneOf(r, 1, 2, 2, 3, 6), GPUs: oneOf(r, 1, 1, 1, 2), CPUs: oneOf(r, 0, 1, 6),
			Tolerates: r.IntN(2) == 0, High: r.IntN(4) == 0, Budget: r.IntN(4) == 0,
		}
		w.Name = fmt.Sprint(w.Kind, i)
		if w.Kind == "pod" {
			w.Pods = 1
		}
		c.Workloads = append(c.Workloads, w)
	}
	if r.IntN(4) == 0 {
		hog := drawnWorkload{Name: "cpus", Kind: "deployment", Pods: 2, CPUs: 12}
		c.Workloads = append([]drawnWorkload{hog}, c.Workloads...)
	}
	for i := range c.Workloads {
		c.Workloads[i].Tenant = oneOf(r, "", "", rival)
	}
	c.Restart = oneOf(r, "", "workload 1", "workload 3", "recovery", "completion")
	if r.IntN(2) == 0 { // Without gpupool, a model is a Deployment. No ResourceQuota covers it, as none covers a worker.
		c.Workloads = slices.Insert(c.Workloads, r.IntN(len(c.Workloads)+1), drawnWorkload{Name: "model", Kind: "model", Pods: 1, GPUs: 1, Tenant: rival})
	}
	c.drawHazards()
	c.drawSyncs()
	return c
}

// pool is the pool of the case's managed nodes. A model has no node selector, so it needs a pool of its own.
func (c drawnCase) pool() string {
	if slices.ContainsFunc(c.Workloads, func(w drawnWorkload) bool { return w.Kind == "model" }) {
		return fmt.Sprint("managed", c.Seed)
	}
	return "default"
}

func (w drawnWorkload) ends() bool {
	return w.Kind != "deployment" && w.Kind != "statefulset" && w.Kind != "model"
}

func (n drawnNode) object(side string, i int) object {
	name := fmt.Sprint(side, "-", i)
	has, spec := object{"nvidia.com/gpu": n.GPUs, "cpu": nodeCPUs, "memory": "512Gi", "pods": 110}, object{}
	if n.Tainted {
		spec["taints"] = []object{{"key": "spot", "value": side, "effect": "NoSchedule"}}
	}
	return object{"apiVersion": "v1", "kind": "Node", "spec": spec, "status": object{"capacity": has, "allocatable": has}, "metadata": object{"name": name, "labels": object{
		"nvidia.com/gpu.product": "NVIDIA-H100-80GB-HBM3", "nvidia.com/gpu.memory": "81559", labelSide: side, labelHostname: name, labelZone: fmt.Sprint("z", i%2),
	}}}
}

func (w drawnWorkload) podSpec(side string, same object) object {
	spec := template(0, "work")
	limits := object{"cpu": w.CPUs}
	if w.GPUs > 0 {
		limits["nvidia.com/gpu"] = w.GPUs
	}
	spec["containers"].([]object)[0]["resources"] = object{"limits": limits} //nolint:forcetypeassert // template made it.
	spec["nodeSelector"] = object{labelSide: side}
	zone := object{"matchExpressions": []object{{"key": labelZone, "operator": "In", "values": []string{"z1"}}}}
	const required, preferred = "requiredDuringSchedulingIgnoredDuringExecution", "preferredDuringSchedulingIgnoredDuringExecution"
	switch w.Wish {
	case "zone":
		spec["affinity"] = object{"nodeAffinity": object{required: object{"nodeSelectorTerms": []object{zone}}}}
	case "preferred zone":
		spec["affinity"] = object{"nodeAffinity": object{preferred: []object{{"weight": 100, "preference": zone}}}}
	case "anti-affinity":
		spec["affinity"] = object{"podAntiAffinity": object{required: []object{{"topologyKey": labelHostname, "labelSelector": same}}}}
	case "spread", "soft spread":
		otherwise := map[string]string{"spread": "DoNotSchedule", "soft spread": "ScheduleAnyway"}[w.Wish]
		spec["topologySpreadConstraints"] = []object{{"maxSkew": 1, "topologyKey": labelZone, "whenUnsatisfiable": otherwise, "labelSelector": same}}
	}
	if w.Tolerates {
		spec["tolerations"] = []object{{"key": "spot", "value": side}}
	}
	if w.Downloads {
		spec["initContainers"] = []object{{"name": "download", "image": "work"}}
	}
	if w.High {
		spec["priorityClassName"] = drawnPriority
	}
	if w.ends() {
		spec["restartPolicy"] = "Never"
	}
	return spec
}

func (w drawnWorkload) objects(side, pool string) (all []object) {
	annotations := object{"gpupool.dev/pool": pool}
	if w.Downloads {
		annotations["downloads"] = "yes" // see kwok.yaml
	}
	labels := object{"app": w.Name}
	same := object{"matchLabels": labels}
	add := func(version, kind string, spec object) {
		all = append(all, object{"apiVersion": version, "kind": kind, "spec": spec, "metadata": object{"name": w.Name, "namespace": side + w.Tenant, "labels": labels, "annotations": annotations}})
	}
	if w.Budget {
		add("policy/v1", "PodDisruptionBudget", object{"minAvailable": 1, "selector": same})
	}
	pod := w.podSpec(side, same)
	of := object{"metadata": object{"labels": labels, "annotations": annotations}, "spec": pod}
	switch w.Kind {
	case "pod":
		add("v1", "Pod", pod)
	case "job":
		add("batch/v1", "Job", w.withHazards(object{"parallelism": w.Pods, "completions": w.Pods, "template": of}))
	case "sweep":
		add("batch/v1", "Job", w.withHazards(object{"parallelism": (w.Pods + 1) / 2, "completions": w.Pods, "template": of}))
	case "gang":
		pod["subdomain"] = w.Name
		add("batch/v1", "Job", w.withHazards(object{"parallelism": w.Pods, "completions": w.Pods, "completionMode": "Indexed", "template": of}))
	case "deployment", "model":
		add("apps/v1", "Deployment", object{"replicas": w.Pods, "selector": same, "template": of})
	case "statefulset":
		add("apps/v1", "StatefulSet", object{"replicas": w.Pods, "selector": same, "template": of})
	}
	return all
}
