package kubernetes

import (
	"bytes"
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"maps"
	"net"
	"os"
	"slices"
	"strconv"

	"github.com/goccy/go-yaml"
	corev1 "k8s.io/api/core/v1"

	"github.com/gpupool/gpupool/internal/site/kubernetes/members"
	"github.com/gpupool/gpupool/internal/site/kubernetes/podinfo"
	"github.com/gpupool/gpupool/internal/site/kubernetes/relay"
	"github.com/gpupool/gpupool/internal/site/runner"
)

// Workers says how the pods of model workers differ from those of other tasks.
type Workers struct {
	Tenant   string
	Command  []string    // by which, with the tenant, a worker's task is recognised
	Template *corev1.Pod // see ReadPodTemplate; nil if there is none

	// A server that runs in a pod gives workers its own binary, and reaches them by their IP addresses.
	ServerPod string   // that pod's name; "" outside the cluster
	Dir       string   // where workers have the binary
	Install   []string // copies it there, when run in the server's image
	Installed []string // runs the copy as a worker

	Secret func() []byte // from which the tokens of relays are derived; the same after a restart or a failover
}

const annotationRelay = "gpupool.dev/relay" // the hash of its token, if the pod is reached through package relay

// relayToken admits a server to the relay of one pod.
func (c *Cluster) relayToken(p *corev1.Pod) string {
	return relay.Hash("relay " + p.Name + " " + string(c.o.Workers.Secret()))
}

func (c *Cluster) isWorker(s runner.Spec) bool {
	w := c.o.Workers
	return len(w.Command) > 0 && s.Tenant == w.Tenant && slices.Equal(s.Command, w.Command) && !c.usesHostFS(s)
}

// ReadPodTemplate reads the pod into which workers are merged. Its first container stands for the worker's.
func ReadPodTemplate(file string) (*corev1.Pod, error) {
	var p corev1.Pod
	text, err := os.ReadFile(file)
	if err == nil {
		text, err = yaml.YAMLToJSON(text)
	}
	if err == nil {
		d := json.NewDecoder(bytes.NewReader(text))
		d.DisallowUnknownFields()
		err = d.Decode(&p)
	}
	if err == nil && (p.Spec.NodeName != "" || p.Spec.NodeSelector != nil || p.Spec.Affinity != nil || podinfo.GPUsOf(&p) != nil) {
		err = errors.New("gpupool chooses a worker's node and GPUs: remove nodeName, nodeSelector, affinity and GPU limits, and give the model a pool")
	}
	if err != nil {
		return nil, fmt.Errorf("kubernetes.pod_template: expected a pod's metadata and spec in %s: %w", file, err)
	}
	return &p, nil
}

// applyWorker completes the pod of a worker.
func (c *Cluster) applyWorker(ctx context.Context, p *corev1.Pod, s runner.Spec) error {
	w := c.o.Workers
	if w.ServerPod != "" {
		server, err := c.api.GetPod(ctx, c.o.Namespace, w.ServerPod)
		if err != nil {
			return fmt.Errorf("cannot read the server's own pod, whose image has the worker's binary: %w", err)
		}
		k, own := &p.Spec.Containers[0], server.Spec.Containers[0]
		mount := corev1.VolumeMount{Name: "gpupool", MountPath: w.Dir}
		p.Spec.Volumes = append(p.Spec.Volumes, corev1.Volume{Name: mount.Name, VolumeSource: corev1.VolumeSource{EmptyDir: &corev1.EmptyDirVolumeSource{}}})
		p.Spec.ImagePullSecrets = server.Spec.ImagePullSecrets
		p.Spec.InitContainers = []corev1.Container{{
			Name: "gpupool", Image: own.Image, ImagePullPolicy: own.ImagePullPolicy, Command: w.Install,
			VolumeMounts: []corev1.VolumeMount{mount}, SecurityContext: k.SecurityContext,
		}}
		hash := relay.Hash(c.relayToken(p))
		k.VolumeMounts = append(k.VolumeMounts, mount)
		k.Env = append(k.Env, corev1.EnvVar{Name: relay.Variable, Value: hash})
		k.Command = w.Installed
		k.Stdin = false
		k.StdinOnce = false
		p.Annotations[annotationRelay] = hash
	}
	if w.Template != nil {
		mergeTemplate(p, w.Template.DeepCopy())
	}
	if r := &p.Spec.Containers[0].Resources; r.Limits.Memory().IsZero() && r.Requests.Memory().IsZero() {
		var perGPU int64
		for _, entry := range s.Env {
			fmt.Sscanf(entry, runner.HostMiBPerGPU+"%d", &perGPU) //nolint:errcheck // other entries do not match
		}
		c.nodes.ReserveMemory(r, s.Host, perGPU)
	}
	c.nodes.SetBudget(members.OwnerOfProgram(s.ID), s) // what the pod takes beyond its task's request is not the engine's to give away
	return nil
}

// mergeTemplate overlays the fields that gpupool must set on a pod template.
func mergeTemplate(p, t *corev1.Pod) {
	for to, from := range map[*map[string]string]map[string]string{&p.Labels: t.Labels, &p.Annotations: t.Annotations} { // order: the iterations are independent
		all := map[string]string{}
		maps.Copy(all, from)
		maps.Copy(all, *to)
		*to = all
	}
	if len(t.Spec.Containers) == 0 {
		t.Spec.Containers = make([]corev1.Container, 1)
	}
	own, s := p.Spec, &t.Spec
	from, k := own.Containers[0], &s.Containers[0]
	k.Name = from.Name
	k.Image = from.Image
	k.Command = from.Command
	k.Args = nil
	k.Stdin = from.Stdin
	k.StdinOnce = from.StdinOnce
	k.Env = append(k.Env, from.Env...)
	k.VolumeMounts = append(k.VolumeMounts, from.VolumeMounts...)
	k.SecurityContext = cmp.Or(k.SecurityContext, from.SecurityContext)
	k.Resources.Claims = append(k.Resources.Claims, from.Resources.Claims...)
	limits := corev1.ResourceList{}
	maps.Copy(limits, k.Resources.Limits)
	maps.Copy(limits, from.Resources.Limits)
	k.Resources.Limits = limits
	for i := range own.InitContainers { // so that a namespace's Pod Security level can be met
		own.InitContainers[i].SecurityContext = k.SecurityContext
	}
	s.Affinity, s.RestartPolicy = own.Affinity, own.RestartPolicy
	s.AutomountServiceAccountToken = cmp.Or(s.AutomountServiceAccountToken, own.AutomountServiceAccountToken)
	s.EnableServiceLinks = cmp.Or(s.EnableServiceLinks, own.EnableServiceLinks)
	s.InitContainers = append(own.InitContainers, s.InitContainers...)
	s.Volumes = append(s.Volumes, own.Volumes...)
	s.Tolerations = append(s.Tolerations, own.Tolerations...)
	s.ResourceClaims = append(s.ResourceClaims, own.ResourceClaims...)
	s.ImagePullSecrets = append(s.ImagePullSecrets, own.ImagePullSecrets...)
	p.Spec = *s
}

// dialRelay connects to a port of a worker's pod by the pod's IP address.
func (c *Cluster) dialRelay(ctx context.Context, pod *corev1.Pod, port int) (net.Conn, error) {
	token := c.relayToken(pod)
	if pod.Annotations[annotationRelay] != relay.Hash(token) {
		return nil, errors.Join(errors.New("the worker's pod was created with another secret, or by release 0.4.0 or earlier"), c.api.DeletePod(ctx, pod, corev1.DefaultTerminationGracePeriodSeconds))
	}
	if pod.Status.PodIP == "" {
		return nil, runner.ErrNotRunning
	}
	conn, err := relay.Dial(ctx, net.JoinHostPort(pod.Status.PodIP, strconv.Itoa(relay.Port)), token, port)
	if err != nil {
		return nil, fmt.Errorf("cannot reach pod %s; NetworkPolicies must let the server connect to its port %d: %w", pod.Name, relay.Port, err)
	}
	return conn, nil
}

// relayInput is a worker's standard input. It stays open for the next server.
type relayInput struct{ net.Conn }

// Taken implements runner.Input.
func (relayInput) Taken() (int64, bool) { return 0, false }

// End implements runner.Input.
func (in relayInput) End(context.Context) error { return in.Close() }
