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
	return "gpupool-" + c.opts.Installation + "-" + strings.ReplaceAll(id.String(), ".", "-")
}

// podFor builds the pod of a task's member. It is pinned by node affinity, so kube-scheduler still
// checks that it fits.
func (c *Cluster) podFor(s runner.Spec) *corev1.Pod {
	limits := c.nodes.LimitsFor(s.Host, s.Devices).AddedTo(podinfo.Quantities(s.CPUMilli, s.MemoryMiB))
	disabled := false
	streams := podio.StreamsOf(s)
	container := corev1.Container{
		Name:         podinfo.ContainerName,
		Image:        cmp.Or(s.Image, c.opts.Image),
		WorkingDir:   s.Dir,
		Resources:    corev1.ResourceRequirements{Limits: limits},
		Stdin:        streams.ReadsClientInput(),
		StdinOnce:    streams.Stdin && streams.Terminal == work.Terminal{},
		TTY:          streams.Terminal != work.Terminal{},
		VolumeMounts: []corev1.VolumeMount{{Name: "shm", MountPath: "/dev/shm"}},
		SecurityContext: &corev1.SecurityContext{
			AllowPrivilegeEscalation: &disabled,
			SeccompProfile:           &corev1.SeccompProfile{Type: corev1.SeccompProfileTypeRuntimeDefault},
		},
	}
	for _, word := range s.Command {
		container.Command = append(container.Command, podinfo.EscapeVariables(word))
	}
	env := map[string]string{}
	for _, kv := range s.WithGangEnv(slices.Concat([]string{"PYTHONUNBUFFERED=1"}, s.Env, s.TaskEnv())) { // the last one wins
		name, value, _ := strings.Cut(kv, "=")
		env[name] = value
	}
	for _, name := range slices.Sorted(maps.Keys(env)) {
		container.Env = append(container.Env, corev1.EnvVar{Name: name, Value: podinfo.EscapeVariables(env[name])})
	}
	p := &corev1.Pod{
		ObjectMeta: metav1.ObjectMeta{
			Name:      c.podName(s.ID),
			Namespace: c.opts.Namespace,
			Labels:    map[string]string{podinfo.LabelManaged: "true"},
			Annotations: map[string]string{
				podinfo.AnnotationMemberID:   c.opts.Installation + "/" + s.ID.String(),
				podinfo.AnnotationGPUNumbers: inventory.NumbersOf(s.Devices),
				"gpupool.dev/tenant":         s.Tenant,
				"gpupool.dev/name":           s.Name,
			},
		},
		Spec: corev1.PodSpec{
			Containers:                   []corev1.Container{container},
			RestartPolicy:                corev1.RestartPolicyNever,
			Affinity:                     podinfo.AffinityTo(s.Host),
			Tolerations:                  c.nodes.WithTolerations(nil),
			AutomountServiceAccountToken: &disabled,
			EnableServiceLinks:           &disabled,
			// The default /dev/shm of 64 MiB is too small for data loaders and NCCL. The kubelet sizes this volume by
			// the pod's memory limit, or else by the node's memory.
			Volumes: []corev1.Volume{{
				Name:         "shm",
				VolumeSource: corev1.VolumeSource{EmptyDir: &corev1.EmptyDirVolumeSource{Medium: corev1.StorageMediumMemory}},
			}},
		},
	}
	// If gpupool chooses the DRA devices, replace the GPU limit with a claim that it allocates once the pod exists.
	if len(c.nodes.ChosenDevices(s)) > 0 {
		podctl.UseDeferredClaim(p)
	}
	if c.usesHostFS(s) { // With shared home directories, a task without an image runs in its node's file system.
		c.applyHostFS(p, s)
	}
	if len(s.Secrets) > 0 && !c.usesHostFS(s) {
		addSecretEnv(p, s.Secrets)
	}
	return p
}

// addSecretEnv passes a task's secrets as references to the pod's Secret, which keeps their values out of the pod's
// spec.
func addSecretEnv(p *corev1.Pod, secrets []string) {
	container := &p.Spec.Containers[0]
	for _, secret := range secrets {
		name, _ := work.SplitSecret(secret)
		from := &corev1.SecretKeySelector{LocalObjectReference: corev1.LocalObjectReference{Name: p.Name}, Key: name}
		container.Env = append(slices.DeleteFunc(container.Env, func(v corev1.EnvVar) bool { return v.Name == name }), corev1.EnvVar{
			Name:      name,
			ValueFrom: &corev1.EnvVarSource{SecretKeyRef: from},
		})
	}
	p.Annotations[podinfo.AnnotationSecrets] = "true"
}

// defaultRendezvousPort is the rendezvous port of a gang whose pods have their own network. It is torch's default.
const defaultRendezvousPort = 29500

// setRendezvous sets a gang's rendezvous port and, with host networking, its peer addresses. Pods with their own
// network have no addresses yet, and get those of their peers later from the startup script (package wrapper).
func (c *Cluster) setRendezvous(s *runner.Spec) {
	if s.AdoptedWorkload != "" { // An adopted workload's pods are created by another controller.
		return
	}
	if len(s.Gang.Hosts) < 2 {
		if c.usesHostFS(*s) && !c.isWorker(*s) { // Its torchrun shares the node's ports with other tasks.
			s.Gang.Port, _ = c.recorders.HostPort(s.ID, c.opts.Installation) // Without one, torchrun has its own default.
		}
		return
	}
	s.Gang.Port = defaultRendezvousPort
	if !c.usesHostFS(*s) { // Only pods that use the node's file system also use its network.
		return
	}
	for _, host := range s.Gang.Hosts {
		s.Gang.Peers = append(s.Gang.Peers, c.nodes.NodeAddress(host))
	}
	if port, err := c.recorders.HostPort(s.ID, c.opts.Installation); err == nil {
		s.Gang.Port = port
	}
}
