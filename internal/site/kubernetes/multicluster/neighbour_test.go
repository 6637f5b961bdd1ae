package multicluster

import (
	"strings"
	"testing"
	"time"

	batchv1 "k8s.io/api/batch/v1"
	corev1 "k8s.io/api/core/v1"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"

	"github.com/gpupool/gpupool/internal/site/kubernetes/podinfo"
)

func TestLocalDependency(t *testing.T) {
	for needs, change := range map[string]func(*corev1.PodTemplateSpec){
		"": func(p *corev1.PodTemplateSpec) {
			p.Spec.Volumes = []corev1.Volume{{Name: "tmp", VolumeSource: corev1.VolumeSource{EmptyDir: &corev1.EmptyDirVolumeSource{}}}}
			p.Spec.NodeSelector = map[string]string{podinfo.LabelProduct: "NVIDIA-H100-80GB-HBM3"}
		},
		"the volume data": func(p *corev1.PodTemplateSpec) { p.Spec.Volumes = []corev1.Volume{{Name: "data"}} },
		"from a ConfigMap or a Secret": func(p *corev1.PodTemplateSpec) {
			p.Spec.InitContainers = []corev1.Container{{EnvFrom: []corev1.EnvFromSource{{}}}}
		},
		"variables from a": func(p *corev1.PodTemplateSpec) {
			p.Spec.Containers = []corev1.Container{{Env: []corev1.EnvVar{{ValueFrom: &corev1.EnvVarSource{SecretKeyRef: &corev1.SecretKeySelector{}}}}}}
		},
		"the service peers": func(p *corev1.PodTemplateSpec) { p.Spec.Subdomain = "peers" },
		"account trainer":   func(p *corev1.PodTemplateSpec) { p.Spec.ServiceAccountName = "trainer" },
		"a node selector":   func(p *corev1.PodTemplateSpec) { p.Spec.NodeSelector = map[string]string{"disk": "fast"} },
		"gpupool.dev/yields": func(p *corev1.PodTemplateSpec) {
			p.Annotations = map[string]string{podinfo.AnnotationPreemptible: "false"}
		},
		"an image pull secre": func(p *corev1.PodTemplateSpec) { p.Spec.ImagePullSecrets = []corev1.LocalObjectReference{{Name: "x"}} },
	} {
		var p corev1.PodTemplateSpec
		change(&p)
		if got := localDependency(&p); !strings.Contains(got, needs) || (got == "") != (needs == "") {
			t.Errorf("it needs %q, wanted %q", got, needs)
		}
	}
}

// A Job may return from an unreachable neighbour only once its copy cannot be running.
func TestLeaseExpired(t *testing.T) {
	heard, grace := time.Now(), int64(60)
	j := &batchv1.Job{ObjectMeta: metav1.ObjectMeta{Name: "a"}}
	j.Spec.Template.Spec.TerminationGracePeriodSeconds = &grace
	v := &dispatch{job: j}
	if !v.leaseExpired(heard) {
		t.Error("the lease of a copy that was never resumed has not expired")
	}
	v.resumeSent = true
	if v.leaseExpired(heard.Add(24 * time.Hour)) {
		t.Error("the Job returned although a delayed patch could resume its copy")
	}
	v.hasStartTime, v.leaseEnd = true, heard.Add(time.Minute)
	if v.leaseExpired(heard.Add(2 * time.Minute)) {
		t.Error("the Job returned during its copy's grace period")
	}
	if !v.leaseExpired(heard.Add(2*time.Minute + leaseMargin + time.Second)) {
		t.Error("the Job did not return after the lease")
	}
}
