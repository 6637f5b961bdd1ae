package kubernetes

import (
	"cmp"
	"maps"
	"slices"
	"strings"

	corev1 "k8s.io/api/core/v1"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"

	"github.com/gpupool/gpupool/internal/core/work"
	"github.com/gpupool/gpupool/internal/site/kubernetes/inventory"
	"github.com/gpupool/gpupool/internal/site/kubernetes/podctl"
	"github.com/gpupool/gpupool/internal/site/kubernetes/podinfo"
	"github.com/gpupool/gpupool/internal/site/kubernetes/podio"
	"github.com/gpupool/gpupool/internal/site/runner"
)

// podName is deterministic, so that a retry cannot create a second pod.
func (c *Cluster) podName(id runner.ID) string {
	return "gpupool-" + c.o.Installation + "-" + strings.ReplaceAll(id.String(), ".", "-")
}

// podFor builds the pod of a task's member. It is pinned by node affinity, so kube-scheduler still
// checks that it fits.
func (c *Cluster) podFor(s runner.Spec) *corev1.Pod {
	limits := c.nodes.LimitsFor(s.Host, s.Devices).AddedTo(podinfo.Quantities(s.CPUMilli, s.MemoryMiB))
	no, streams := false, podio.StreamsOf(s)
	k := corev1.Container{
		Name: podinfo.ContainerName, Image: cmp.Or(s.Image, c.o.Image), WorkingDir: s.Dir, Resources: corev1.ResourceRequirements{Limits: limits},
		Stdin: streams.Attended(), StdinOnce: streams.Stdin && streams.Terminal == work.Terminal{}, TTY: streams.Terminal != work.Terminal{},
		VolumeMounts:    []corev1.VolumeMount{{Name: "shm", MountPath: "/dev/shm"}},
		SecurityContext: &corev1.SecurityContext{AllowPrivilegeEscalation: &no, SeccompProfile: &corev1.SeccompProfile{Type: corev1.SeccompProfileTypeRuntimeDefault}},
	}
	for _, word := range s.Command {
		k.Command = append(k.Command, podinfo.EscapeVariables(word))
	}
	env := map[string]string{}
	for _, kv := range s.WithGang(slices.Concat([]string{"PYTHONUNBUFFERED=1"}, s.Env, s.TaskEnv())) { // the last one wins
		name, value, _ := strings.Cut(kv, "=")
		env[name] = value
	}
	for _, name := range slices.Sorted(maps.Keys(env)) {
		k.Env = append(k.Env, corev1.EnvVar{Name: name, Value: podinfo.EscapeVariables(env[name])})
	}
	p := &corev1.Pod{
		ObjectMeta: metav1.ObjectMeta{
			Name: c.podName(s.ID), Namespace: c.o.Namespace, Labels: map[string]string{podinfo.LabelManaged: "true"},
			Annotations: map[string]string{podinfo.AnnotationProgram: c.o.Installation + "/" + s.ID.String(), podinfo.AnnotationNumbers: inventory.NumbersOf(s.Devices), "gpupool.dev/tenant": s.Tenant, "gpupool.dev/name": s.Name},
		},
		Spec: corev1.PodSpec{
			Containers: []corev1.Container{k}, RestartPolicy: corev1.RestartPolicyNever, Affinity: podinfo.AffinityTo(s.Host), Tolerations: c.nodes.WithTolerations(nil),
			AutomountServiceAccountToken: &no, EnableServiceLinks: &no,
			// The runtime's 64 MiB are too few for data loaders and NCCL. The kubelet sizes this by the pod's memory limit, or else the node's memory.
			Volumes: []corev1.Volume{{Name: "shm", VolumeSource: corev1.VolumeSource{EmptyDir: &corev1.EmptyDirVolumeSource{Medium: corev1.StorageMediumMemory}}}},
		},
	}
	if len(c.nodes.ChosenDevices(s)) > 0 {
		podctl.ClaimLate(p)
	}
	if c.usesHostFS(s) {
		c.applyHostFS(p, s)
	}
	if len(s.Secrets) > 0 && !c.usesHostFS(s) {
		readSecrets(p, s.Secrets)
	}
	return p
}

// readSecrets keeps the values of a task's secrets out of its pod's spec.
func readSecrets(p *corev1.Pod, secrets []string) {
	k := &p.Spec.Containers[0]
	for _, secret := range secrets {
		name, _ := work.SplitSecret(secret)
		from := &corev1.SecretKeySelector{LocalObjectReference: corev1.LocalObjectReference{Name: p.Name}, Key: name}
		k.Env = append(slices.DeleteFunc(k.Env, func(v corev1.EnvVar) bool { return v.Name == name }), corev1.EnvVar{Name: name, ValueFrom: &corev1.EnvVarSource{SecretKeyRef: from}})
	}
	p.Annotations[podinfo.AnnotationSecrets] = "true"
}

// podPort is the rendezvous port of a gang whose pods have their own network. It is torch's default.
const podPort = 29500

// joinGang fills in what is known of a member's gang before its pods exist. Pods with their own
// network learn each other's addresses from the wrapper.
func (c *Cluster) joinGang(s *runner.Spec) {
	if len(s.Gang.Hosts) < 2 || s.Adopted != "" {
		return
	}
	s.Gang.Port = podPort
	if !c.usesHostFS(*s) {
		return
	}
	for _, host := range s.Gang.Hosts {
		s.Gang.Peers = append(s.Gang.Peers, c.nodes.NodeAddress(host))
	}
	if port, err := c.recorders.HostPort(s.ID, c.o.Installation); err == nil {
		s.Gang.Port = port
	}
}
