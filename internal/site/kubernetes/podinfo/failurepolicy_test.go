package podinfo

import (
	"testing"

	corev1 "k8s.io/api/core/v1"
)

func TestFailsItsJob(t *testing.T) {
	const (
		fail42        = `{"action": "FailJob", "onExitCodes": {"operator": "In", "values": [42]}}`
		failUnless42  = `{"action": "FailJob", "onExitCodes": {"operator": "NotIn", "values": [42]}}`
		failOther     = `{"action": "FailJob", "onExitCodes": {"containerName": "other", "operator": "In", "values": [42]}}`
		whenDisrupted = `"onPodConditions": [{"type": "DisruptionTarget", "status": "True"}]}`
	)
	for _, c := range []struct {
		rules string
		code  int32
		want  bool
	}{
		{fail42, 42, true},
		{fail42, 143, false},
		{failUnless42, 143, true},
		{failUnless42, 0, false},
		{failOther, 42, false},
		{`{"action": "FailJob", ` + whenDisrupted, 143, true},
		{`{"action": "Ignore", ` + whenDisrupted + "," + fail42, 42, false},
		{"not JSON", 42, false},
	} {
		p := &corev1.Pod{Status: corev1.PodStatus{
			Phase:             corev1.PodFailed,
			Conditions:        []corev1.PodCondition{{Type: corev1.DisruptionTarget, Status: corev1.ConditionTrue}},
			ContainerStatuses: []corev1.ContainerStatus{{Name: "main", State: corev1.ContainerState{Terminated: &corev1.ContainerStateTerminated{ExitCode: c.code}}}},
		}}
		p.Annotations = map[string]string{AnnotationFailurePolicy: `{"rules": [` + c.rules + `]}`}
		if got := FailsItsJob(p); got != c.want {
			t.Errorf("exit code %d under %s: got %t", c.code, c.rules, got)
		}
	}
}
