package webhook

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"net/http"

	corev1 "k8s.io/api/core/v1"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
)

// maxReviewBytes is above the API server's own limit of 3 MiB for an object, of which an update has two.
const maxReviewBytes = 8 << 20

// review holds the fields of an admission.k8s.io/v1 AdmissionReview that the webhook uses.
type review struct {
	APIVersion string          `json:"apiVersion"`
	Kind       string          `json:"kind"`
	Request    *reviewRequest  `json:"request,omitempty"`
	Response   *reviewResponse `json:"response,omitempty"`
}

type reviewRequest struct {
	UID  string `json:"uid"`
	Kind struct {
		Kind string `json:"kind"`
	} `json:"kind"`
	SubResource string          `json:"subResource"`
	Name        string          `json:"name"`
	DryRun      bool            `json:"dryRun"`
	Namespace   string          `json:"namespace"`
	Object      json.RawMessage `json:"object"`
	OldObject   json.RawMessage `json:"oldObject"`
	Options     struct {
		FieldManager string `json:"fieldManager"`
	} `json:"options"`
}

type reviewResponse struct {
	UID       string         `json:"uid"`
	Allowed   bool           `json:"allowed"`
	PatchType string         `json:"patchType,omitempty"`
	Patch     []byte         `json:"patch,omitempty"`
	Status    *metav1.Status `json:"status,omitempty"`
	Warnings  []string       `json:"warnings,omitempty"`
}

// handle answers AdmissionReviews. Their only side effect is to protect a worker for a minute, so callers are not
// authenticated. After an error the API server applies the webhook's failurePolicy.
func (s *Server) handle(respond func(context.Context, *reviewRequest) (*reviewResponse, error)) http.HandlerFunc {
	return func(w http.ResponseWriter, r *http.Request) {
		var in review
		err := json.NewDecoder(http.MaxBytesReader(w, r.Body, maxReviewBytes)).Decode(&in)
		var response *reviewResponse
		if err == nil && in.Request == nil {
			err = errors.New("it has no request")
		} else if err == nil {
			response, err = respond(r.Context(), in.Request)
		}
		if err != nil {
			http.Error(w, "expected an AdmissionReview of a Pod or a Job: "+err.Error(), http.StatusBadRequest)
			return
		}
		w.Header().Set("Content-Type", "application/json")
		out := review{APIVersion: "admission.k8s.io/v1", Kind: "AdmissionReview", Response: response}
		if err := json.NewEncoder(w).Encode(out); err != nil {
			s.o.Log.Debug("the API server did not wait for the webhook's response", "err", err)
		}
	}
}

// handleReview answers for the configuration zz-gpupool.
func (s *Server) handleReview(w http.ResponseWriter, r *http.Request) {
	s.handle(func(ctx context.Context, request *reviewRequest) (*reviewResponse, error) {
		if request.Kind.Kind == "Eviction" {
			return s.reviewEviction(ctx, request), nil
		}
		return respond(request, s.serviceAccountAnnotations())
	})(w, r)
}

// respond admits a Pod or a Job with a JSON patch. published holds the annotations of gpupool's ServiceAccount, in
// which the server publishes what admission must know about the cluster, such as its MIG profiles.
func respond(request *reviewRequest, published map[string]string) (*reviewResponse, error) {
	var changes patch
	switch request.Kind.Kind {
	case "Pod":
		var pod corev1.Pod
		if err := json.Unmarshal(request.Object, &pod); err != nil {
			return nil, err
		}
		if request.SubResource == "status" {
			changes = untrackPod(&pod)
		} else {
			changes = mutatePod(&pod, published)
		}
	case "Job":
		changes = mutateJob()
	default:
		return nil, fmt.Errorf("got kind %q", request.Kind.Kind)
	}
	return allow(request, changes)
}

func allow(request *reviewRequest, changes patch) (*reviewResponse, error) {
	text, err := json.Marshal(changes)
	return &reviewResponse{UID: request.UID, Allowed: true, PatchType: "JSONPatch", Patch: text}, err
}
