package podio

import (
	"io"
	"net/http"
	"slices"
	"testing"

	corev1 "k8s.io/api/core/v1"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/client-go/tools/remotecommand"

	"github.com/gpupool/gpupool/internal/site/kubernetes/kubetest"
)

func TestStreamFallsBackToSPDY(t *testing.T) {
	asked := make(chan string, 2)
	a := kubetest.NewClient(t, func(w http.ResponseWriter, r *http.Request) {
		asked <- r.Header.Get("Upgrade")
		http.Error(w, "not known here", http.StatusBadRequest)
	})
	pod := corev1.Pod{ObjectMeta: metav1.ObjectMeta{Namespace: "default", Name: "pod"}}
	e, err := newExecutor(a, &pod, "attach", &corev1.PodAttachOptions{Stdout: true})
	kubetest.Must(t, err)
	if err := e.StreamWithContext(t.Context(), remotecommand.StreamOptions{Stdout: io.Discard}); err == nil {
		t.Error("it was reached")
	}
	close(asked)
	var ways []string
	for way := range asked {
		ways = append(ways, way)
	}
	if !slices.Equal(ways, []string{"websocket", "SPDY/3.1"}) {
		t.Errorf("asked by %q", ways)
	}
}
