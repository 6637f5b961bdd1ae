package kubernetes

import (
	"encoding/json"
	"fmt"
	"net"
	"net/http"
	"net/http/httptest"
	"os"
	"strings"
	"testing"

	"github.com/gpupool/gpupool/test/harness"
)

// TestKubernetesIdle stops a Kubeflow notebook with an idle GPU for a queued Job. It must stay stopped until its
// user restarts it.
func TestKubernetesIdle(t *testing.T) {
	t.Parallel()
	c := newCluster(t, 1)
	harness.Must(t, c.Apply(c.ctx, os.DirFS("../../../testdata/kubernetes"), "notebooks.yaml"))
	c.exporter("research/lab-0")
	pool := c.Ready(c.ctx)
	c.manageNamespace("research")
	spec := template(1, "jupyter")
	notebook := object{"apiVersion": "kubeflow.org/v1", "kind": "Notebook", "metadata": object{
		"name": "lab", "namespace": "research", "annotations": object{"gpupool.dev/on-idle": "yield"},
	}, "spec": object{"template": object{"spec": spec}}}
	c.until("there are notebooks", func() bool { return c.Create(c.ctx, notebook) == nil })
	go c.notebooks("research")
	c.until("the notebook runs", func() bool { run, _ := c.countPods("research"); return run == 1 })

	c.job("research", "urgent", 1, 8, "exit", "0")
	c.until("the job has run", func() bool { return c.jobHas("research", "urgent", "Complete") })
	c.until("nothing of the notebook is left", func() bool { return c.task(pool, "Notebook/lab").Ended != nil && len(c.pods("research")) == 1 })

	const path = "/apis/kubeflow.org/v1/namespaces/research/notebooks/lab"
	_, err := c.Call(c.ctx, http.MethodPatch, path, object{"metadata": object{"annotations": object{"kubeflow-resource-stopped": nil}}})
	harness.Must(t, err)
	c.until("it runs again", func() bool { run, _ := c.countPods("research"); return run == 1 })
	if x := c.task(pool, "Notebook/lab"); x.Class != "interactive" {
		t.Errorf("its task is %+v, wanted an interactive one", x)
	}
}

// exporter mocks dcgm-exporter on the first node, and reports a pod's GPU as idle.
func (c *realCluster) exporter(pod string) {
	namespace, name, _ := strings.Cut(pod, "/")
	server := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, _ *http.Request) {
		fmt.Fprintf(w, "# TYPE DCGM_FI_DEV_GPU_UTIL gauge\nDCGM_FI_DEV_GPU_UTIL{gpu=\"0\",UUID=\"GPU-a\",Hostname=\"node-0\",container=\"main\",namespace=%q,pod=%q} 0\n", namespace, name)
	}))
	c.T.Cleanup(server.Close)
	k := object{"name": "exporter", "image": "nvcr.io/nvidia/k8s/dcgm-exporter:4.5.3-4.8.2-distroless", "ports": []object{{"containerPort": server.Listener.Addr().(*net.TCPAddr).Port}}} //nolint:forcetypeassert // of that network
	harness.Must(c.T, c.Create(c.ctx, object{"apiVersion": "v1", "kind": "Pod", "metadata": object{"name": "dcgm-exporter", "namespace": "default"}, "spec": object{
		"nodeName": "node-0", "hostNetwork": true, "containers": []object{k}, "volumes": []object{{"name": "pods", "hostPath": object{"path": "/var/lib/kubelet/pod-resources"}}},
	}}))
}

// notebooks stands in for Kubeflow's controller of notebooks: each has a StatefulSet, without pods while it is stopped.
func (c *realCluster) notebooks(namespace string) {
	sets := "/apis/apps/v1/namespaces/" + namespace + "/statefulsets"
	err := c.Watch(c.ctx, "/apis/kubeflow.org/v1/namespaces/"+namespace+"/notebooks", func(text json.RawMessage) (bool, error) {
		var n struct {
			Metadata struct {
				Name, UID   string
				Annotations map[string]string
			}
			Spec struct{ Template struct{ Spec any } }
		}
		if err := json.Unmarshal(text, &n); err != nil {
			return false, err
		}
		m, replicas := n.Metadata, 1
		if _, stopped := m.Annotations["kubeflow-resource-stopped"]; stopped {
			replicas = 0
		}
		if _, err := c.Call(c.ctx, http.MethodPatch, sets+"/"+m.Name, object{"spec": object{"replicas": replicas}}); err == nil {
			return false, nil
		}
		labels := object{"notebook-name": m.Name}
		return false, c.Create(c.ctx, object{"apiVersion": "apps/v1", "kind": "StatefulSet", "metadata": object{
			"name": m.Name, "namespace": namespace,
			"ownerReferences": []object{{"apiVersion": "kubeflow.org/v1", "kind": "Notebook", "name": m.Name, "uid": m.UID, "controller": true}},
		}, "spec": object{
			"replicas": replicas, "serviceName": m.Name, "selector": object{"matchLabels": labels},
			"template": object{"metadata": object{"labels": labels, "annotations": m.Annotations}, "spec": n.Spec.Template.Spec},
		}})
	})
	if c.ctx.Err() == nil {
		c.T.Error(err)
	}
}
