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

// TestNeedsHome: a job stays that would lack something in another cluster, and says what.
func TestNeedsHome(t *testing.T) {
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
		"the service peers":   func(p *corev1.PodTemplateSpec) { p.Spec.Subdomain = "peers" },
		"account trainer":     func(p *corev1.PodTemplateSpec) { p.Spec.ServiceAccountName = "trainer" },
		"a node selector":     func(p *corev1.PodTemplateSpec) { p.Spec.NodeSelector = map[string]string{"disk": "fast"} },
		"gpupool.dev/yields":  func(p *corev1.PodTemplateSpec) { p.Annotations = map[string]string{podinfo.AnnotationYields: "false"} },
		"an image pull secre": func(p *corev1.PodTemplateSpec) { p.Spec.ImagePullSecrets = []corev1.LocalObjectReference{{Name: "x"}} },
	} {
		var p corev1.PodTemplateSpec
		change(&p)
		if got := localDependency(&p); !strings.Contains(got, needs) || (got == "") != (needs == "") {
			t.Errorf("it needs %q, wanted %q", got, needs)
		}
	}
}

// TestLost: a job that a silent neighbour has begins at home no sooner than it has ended there, and never if it is not known
// whether it has begun.
func TestLost(t *testing.T) {
	heard, grace := time.Now(), int64(60)
	j := &batchv1.Job{ObjectMeta: metav1.ObjectMeta{Name: "a"}}
	j.Spec.Template.Spec.TerminationGracePeriodSeconds = &grace
	v := &visit{job: j}
	if !v.leaseExpired(heard) {
		t.Error("one that was never told to begin stays away")
	}
	v.resumed = true
	if v.leaseExpired(heard.Add(24 * time.Hour)) {
		t.Error("one that may hear late that it is to begin comes home")
	}
	v.started, v.leaseEnd = true, heard.Add(time.Minute)
	if v.leaseExpired(heard.Add(2 * time.Minute)) {
		t.Error("it comes home while it may have its grace")
	}
	if !v.leaseExpired(heard.Add(2*time.Minute + leaseMargin + time.Second)) {
		t.Error("it never comes home")
	}
}
