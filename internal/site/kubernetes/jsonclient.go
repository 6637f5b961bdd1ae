package kubernetes

import (
	"context"
	"encoding/json"
	"net/http"

	"k8s.io/apimachinery/pkg/runtime"

	"github.com/gpupool/gpupool/internal/site/kubernetes/kubeapi"
)

// JSONClient calls an API server in JSON, as kubectl does. It is for commands that inspect a cluster
// from outside, such as doctor.
type JSONClient struct{ api *kubeapi.Client }

// NewJSONClient loads a cluster's configuration as Open does, and does not connect yet.
func NewJSONClient(kubeconfig string) (*JSONClient, error) {
	a, _, err := kubeapi.Connect(kubeconfig)
	return &JSONClient{a}, err
}

// Where is the address of the cluster.
func (c *JSONClient) Where() string { return c.api.Config.Host }

// Request makes one call, decodes the reply into response, and returns the HTTP status, or 0 if there was no reply.
// Any success is reported as 200. body and response may be nil.
func (c *JSONClient) Request(ctx context.Context, method, path string, body, response any) (int, error) {
	r := c.api.Verb(method).RequestURI(path).SetHeader("Accept", runtime.ContentTypeJSON)
	if body != nil {
		text, err := json.Marshal(body)
		if err != nil {
			return 0, err
		}
		r = r.SetHeader("Content-Type", runtime.ContentTypeJSON).Body(text)
	}
	result := r.Do(ctx)
	if err := result.Error(); err != nil { // Unlike the error of Raw, this has the API server's message.
		return int(kubeapi.StatusCode(err)), err
	}
	text, err := result.Raw()
	if response != nil {
		err = json.Unmarshal(text, response)
	}
	return http.StatusOK, err
}
