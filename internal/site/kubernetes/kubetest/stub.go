package kubetest

import (
	"bytes"
	"encoding/json"
	"io"
	"net/http"
	"path"
	"strings"
	"sync"
	"testing"

	corev1 "k8s.io/api/core/v1"
	"k8s.io/client-go/rest"

	"github.com/gpupool/gpupool/internal/site/kubernetes/kubeapi"
)

// Stub is a client whose API server gives canned replies and records the writes. It uses no network, so it works under
// testing/synctest. It validates nothing; the end-to-end suites use a real API server for that.
type Stub struct {
	*kubeapi.Client

	mu      sync.Mutex
	replies map[string]any
	writes  []string
	bodies  map[string]string
}

// NewStub returns a stub that has no objects and accepts every write.
func NewStub(t *testing.T) *Stub {
	t.Helper()
	s := &Stub{Client: NewClient(t, nil), replies: map[string]any{"GET v1": "{}"}, bodies: map[string]string{}}
	config := rest.CopyConfig(s.Config)
	config.Transport = s
	config.ContentType = "application/json"
	for _, c := range []**rest.RESTClient{&s.RESTClient, &s.DRA, &s.Storage} {
		config.GroupVersion = new((*c).APIVersion())
		var err error
		*c, err = rest.RESTClientFor(config)
		Must(t, err)
	}
	return s
}

// Reply sets the reply to a call, which is a method and the path below the namespace, such as "GET pods/a". Outside
// namespaces only the last element of the path counts. A reply is an HTTP status, JSON text or an object.
// Without one, a read returns 404 and a write returns its own body.
func (s *Stub) Reply(call string, reply any) {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.replies[call] = reply
}

// TakeWrites returns the calls other than GET since it was last called, separated by commas.
func (s *Stub) TakeWrites() string {
	s.mu.Lock()
	defer s.mu.Unlock()
	writes := s.writes
	s.writes = nil
	return strings.Join(writes, ", ")
}

// Body returns the request body of the last write that matches call, which has the same form as in Reply.
func (s *Stub) Body(call string) string {
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.bodies[call]
}

// RoundTrip implements http.RoundTripper. If the reply to a PATCH is a pod, it is returned with the patch applied.
func (s *Stub) RoundTrip(r *http.Request) (*http.Response, error) {
	s.mu.Lock()
	defer s.mu.Unlock()
	target := path.Base(r.URL.Path)
	if _, below, ok := strings.Cut(r.URL.Path, "/namespaces/"); ok {
		_, target, _ = strings.Cut(below, "/")
	}
	call := r.Method + " " + target
	var body []byte
	var err error
	if r.Body != nil {
		defer r.Body.Close()
		if body, err = io.ReadAll(r.Body); err != nil {
			return nil, err
		}
	}
	reply := s.replies[call]
	if r.Method != http.MethodGet {
		s.writes = append(s.writes, call)
		s.bodies[call] = string(body)
	} else if reply == nil {
		reply = http.StatusNotFound
	}

	status := http.StatusOK
	switch reply := reply.(type) {
	case nil: // A write echoes its request body.
	case int:
		status, body = reply, nil
	case string:
		body = []byte(reply)
	default:
		if pod, ok := reply.(*corev1.Pod); ok && r.Method == http.MethodPatch {
			if reply, err = patched(pod, body); err != nil {
				return nil, err
			}
		}
		body, err = json.Marshal(reply)
	}
	header := http.Header{"Content-Type": {"application/json"}}
	return &http.Response{StatusCode: status, Header: header, Body: io.NopCloser(bytes.NewReader(body)), Request: r}, err
}

// patched approximates a strategic merge patch. It assumes that a delete directive is for the pod's only scheduling
// gate.
func patched(pod *corev1.Pod, patch []byte) (*corev1.Pod, error) {
	pod = pod.DeepCopy()
	err := json.Unmarshal(patch, pod)
	if bytes.Contains(patch, []byte(`"$patch":"delete"`)) {
		pod.Spec.SchedulingGates = nil
	}
	return pod, err
}
