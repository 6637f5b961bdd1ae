package webhook

import (
	"context"
	"encoding/json"
	"net/http"

	jsonpatch "gopkg.in/evanphx/json-patch.v4"
	corev1 "k8s.io/api/core/v1"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"

	"github.com/gpupool/gpupool/internal/site/kubernetes/kubeapi"
)

// reviewProbe denies the dry run of a held Job's pod, and quotes that pod; see kubeapi.Client.ProbePod.
func reviewProbe(_ context.Context, request *reviewRequest) (*reviewResponse, error) {
	denial := &metav1.Status{Code: http.StatusForbidden, Message: kubeapi.ProbedPrefix + string(request.Object)}
	return &reviewResponse{UID: request.UID, Status: denial}, nil
}

// Mutated returns a copy of a GPU pod with the changes of gpupool's own admission, for when it cannot be probed.
func Mutated(pod *corev1.Pod, published map[string]string) (*corev1.Pod, error) {
	text, _ := json.Marshal(pod) // A pod always marshals, and so does a patch.
	changes, _ := json.Marshal(mutatePod(pod.DeepCopy(), published))
	steps, err := jsonpatch.DecodePatch(changes)
	if err == nil {
		text, err = steps.Apply(text)
	}
	var mutated corev1.Pod
	if err == nil {
		err = json.Unmarshal(text, &mutated)
	}
	return &mutated, err
}
