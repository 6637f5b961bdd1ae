package kubernetes

import (
	"cmp"
	"context"
	"net/http"
	"slices"
	"strconv"

	corev1 "k8s.io/api/core/v1"
	apierrors "k8s.io/apimachinery/pkg/api/errors"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"

	"github.com/gpupool/gpupool/internal/site/kubernetes/kubeapi"
	"github.com/gpupool/gpupool/internal/site/kubernetes/podinfo"
	"github.com/gpupool/gpupool/internal/site/kubernetes/podio"
	"github.com/gpupool/gpupool/internal/site/program"
	"github.com/gpupool/gpupool/internal/site/runner"
)

// With kubernetes.shared_home, nodes share their users and home directories, and a task without an
// image runs as it would on one machine. Its pod has the node's root directory, PID, network and
// IPC namespaces, and the cluster limits its GPUs, CPU and memory. It starts as root, with the
// capabilities to chroot, to change its user and groups, and to send signals. gpupool's binary on
// the node then changes to the task's user, which drops them all.

// SharedHome configures tasks that run in their node's file system.
type SharedHome struct {
	Launcher []string                          // command that reads Pack's output from descriptor 3; extra arguments replace the task's command
	Pack     func(runner.Spec) ([]byte, error) // serializes the task's spec; an error fails the task without a retry
}

const (
	homeImage     = "docker.io/library/busybox:stable" // it needs sh, chroot and kill
	packedSpecKey = "packed"                           // key in the Secret, and the name of its file
	chrootScript  = `exec chroot /node "$@" 3</gpupool/` + packedSpecKey
	startScript   = "echo $$ >/tmp/pid; " + chrootScript // also records the PID, for sending signals
)

// chrootCommand returns a command that starts in the container, and continues in the node's file system as
// the task's user.
func (h *SharedHome) chrootCommand(script string, command ...string) []string {
	return append(append([]string{"sh", "-c", script, "sh"}, h.Launcher...), command...)
}

// usesHostFS reports whether a task runs in its node's file system.
func (c *Cluster) usesHostFS(s runner.Spec) bool {
	return c.opts.SharedHome != nil && s.Image == "" && s.AdoptedWorkload == ""
}

// applyHostFS changes a pod to run in its node's file system.
func (c *Cluster) applyHostFS(p *corev1.Pod, s runner.Spec) {
	p.Annotations[podinfo.AnnotationSharedHome] = "true"
	p.Spec.HostPID = true
	p.Spec.HostNetwork = true
	p.Spec.HostIPC = true
	p.Spec.Volumes = []corev1.Volume{
		{Name: "node", VolumeSource: corev1.VolumeSource{HostPath: &corev1.HostPathVolumeSource{Path: "/"}}},
		{Name: "scratch", VolumeSource: corev1.VolumeSource{EmptyDir: &corev1.EmptyDirVolumeSource{}}}, // so that a killed Slurm job leaves no files
		{
			Name:         packedSpecKey,
			VolumeSource: corev1.VolumeSource{Secret: &corev1.SecretVolumeSource{SecretName: p.Name, DefaultMode: new(int32(0o400))}},
		},
	}
	container := &p.Spec.Containers[0]
	container.Image = cmp.Or(c.opts.Image, homeImage)
	container.Command = nil
	container.WorkingDir = ""
	// The task's environment is in the packed spec. Keep only the marker that the submitter reads this pod's output.
	container.Env = slices.DeleteFunc(container.Env, func(v corev1.EnvVar) bool { return !podio.IsForeground(v) })
	for _, word := range c.opts.SharedHome.chrootCommand(startScript) {
		container.Command = append(container.Command, podinfo.EscapeVariables(word))
	}
	container.VolumeMounts = []corev1.VolumeMount{
		{Name: "node", MountPath: "/node", MountPropagation: new(corev1.MountPropagationHostToContainer)}, // Homes may be mounted later.
		{Name: packedSpecKey, MountPath: "/gpupool", ReadOnly: true},
		{Name: "scratch", MountPath: "/node" + program.PodScratch},
	}
	if s.Gang.Port != 0 {
		p.Annotations[podio.AnnotationPort] = strconv.Itoa(s.Gang.Port)
	}
	// Seccomp and AppArmor are off: they would only forbid what the user can already do on the node.
	container.SecurityContext.SeccompProfile.Type = corev1.SeccompProfileTypeUnconfined
	container.SecurityContext.AppArmorProfile = &corev1.AppArmorProfile{Type: corev1.AppArmorProfileTypeUnconfined}
	container.SecurityContext.RunAsUser = new(int64(0))
	container.SecurityContext.Capabilities = &corev1.Capabilities{
		Drop: []corev1.Capability{"ALL"},
		Add:  []corev1.Capability{"SYS_CHROOT", "SETUID", "SETGID", "KILL"},
	}
}

// createSecret stores a task's confidential data in a Secret that its pod owns. The pod cannot start until the Secret
// exists.
func (c *Cluster) createSecret(ctx context.Context, p *corev1.Pod, data map[string][]byte) error {
	secret := corev1.Secret{Data: data, ObjectMeta: metav1.ObjectMeta{
		Name:            p.Name,
		Namespace:       p.Namespace,
		OwnerReferences: []metav1.OwnerReference{{APIVersion: "v1", Kind: "Pod", Name: p.Name, UID: p.UID}},
	}}
	return kubeapi.Retry(ctx, func() error {
		err := c.api.Post().Namespace(secret.Namespace).Resource("secrets").Body(&secret).Do(ctx).Error()
		return kubeapi.IgnoreStatus(err, http.StatusConflict)
	})
}

// deleteSecret deletes a pod's Secret once its task has ended.
func (c *Cluster) deleteSecret(ctx context.Context, p *corev1.Pod) error {
	if !hasSecret(p) {
		return nil
	}
	err := c.api.Delete().Namespace(p.Namespace).Resource("secrets").Name(p.Name).Do(ctx).Error()
	// Ignore a missing permission, because the Secret is garbage-collected with its pod. For a shared-home pod,
	// however, report it.
	if apierrors.IsNotFound(err) || apierrors.IsForbidden(err) && p.Annotations[podinfo.AnnotationSharedHome] == "" {
		return nil
	}
	return err
}

func hasSecret(p *corev1.Pod) bool {
	return p.Annotations[podinfo.AnnotationSharedHome]+p.Annotations[podinfo.AnnotationSecrets] != ""
}
