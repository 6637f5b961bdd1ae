package controlplane

import (
	"bytes"
	"context"
	"crypto/tls"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"net"
	"net/http"
	"os"
	"strings"
	"time"

	"github.com/goccy/go-yaml"
	"k8s.io/apimachinery/pkg/api/meta"
	"k8s.io/apimachinery/pkg/runtime/schema"
)

// Call makes a JSON request as the cluster's admin. The body may be nil. While the API server or
// its etcd is down, it retries until ctx ends.
func (p *Plane) Call(ctx context.Context, method, path string, body any) ([]byte, error) {
	var in []byte
	if body != nil {
		var err error
		if in, err = json.Marshal(body); err != nil {
			return nil, err
		}
	}
	for isRetry := false; ; isRetry = true {
		out, code, err := p.callOnce(ctx, method, path, in)
		if isRetry && method == http.MethodPost && code == http.StatusConflict { // The first attempt has created it.
			return out, nil
		}
		// Admission plugins reject requests until their caches have synced.
		starting := code == http.StatusForbidden && bytes.Contains(out, []byte("not yet ready"))
		if code != 0 && code < http.StatusInternalServerError && !starting {
			return out, err
		}
		select {
		case <-ctx.Done():
			return out, errors.Join(err, ctx.Err())
		case <-time.After(20 * time.Millisecond):
		}
	}
}

// send makes one request as the cluster's admin.
func (p *Plane) send(ctx context.Context, method, url string, body []byte) (*http.Response, error) {
	r, err := http.NewRequestWithContext(ctx, method, url, bytes.NewReader(body))
	if err != nil {
		return nil, err
	}
	r.Header.Set("Authorization", "Bearer "+p.token)
	r.Header.Set("Accept", "application/json")
	r.Header.Set("Content-Type", "application/json")
	if method == http.MethodPatch {
		r.Header.Set("Content-Type", "application/merge-patch+json")
	}
	if r.URL.Query().Has("force") { // Only a server-side apply has that parameter.
		r.Header.Set("Content-Type", "application/apply-patch+yaml")
	}
	return p.http.Do(r)
}

// callOnce makes one request to the API server. code is 0 if there was no response.
func (p *Plane) callOnce(ctx context.Context, method, path string, body []byte) (out []byte, code int, err error) {
	resp, err := p.send(ctx, method, "https://"+p.Address()+path, body)
	if err != nil {
		return nil, 0, err
	}
	defer resp.Body.Close()
	if out, err = io.ReadAll(resp.Body); err != nil {
		return nil, 0, err
	}
	if resp.StatusCode >= http.StatusBadRequest {
		err = fmt.Errorf("%s %s: %s: %s", method, path, resp.Status, out)
	}
	return out, resp.StatusCode, err
}

func newHTTPClient(dial func(ctx context.Context, addr string) (net.Conn, error)) *http.Client {
	t := &http.Transport{MaxIdleConnsPerHost: 64, TLSClientConfig: &tls.Config{InsecureSkipVerify: true}} //nolint:gosec // it was started here just now
	if dial != nil {
		t.DialContext = func(ctx context.Context, _, addr string) (net.Conn, error) { return dial(ctx, addr) }
	}
	return &http.Client{Transport: t}
}

// Apply creates the objects in YAML files, as kubectl create does.
func (p *Plane) Apply(ctx context.Context, fsys fs.FS, files ...string) error {
	for _, file := range files {
		text, err := fs.ReadFile(fsys, file)
		if err != nil {
			return err
		}
		for d := yaml.NewDecoder(bytes.NewReader(text)); ; {
			var x map[string]any
			if err = d.Decode(&x); err != nil {
				break
			}
			if err = p.Create(ctx, x); err != nil {
				return fmt.Errorf("%s: %w", file, err)
			}
		}
		if !errors.Is(err, io.EOF) {
			return fmt.Errorf("%s: %w", file, err)
		}
	}
	return nil
}

// Watch calls f for each change of the objects at a path, until f returns true or an error. Existing objects are
// delivered first, and again whenever the API server ends the watch, as it does if the client lags.
func (p *Plane) Watch(ctx context.Context, path string, f func(object json.RawMessage) (done bool, err error)) error {
	for {
		if err := p.watch(ctx, path, f); ctx.Err() != nil || !errors.Is(err, io.EOF) {
			return err
		}
	}
}

func (p *Plane) watch(ctx context.Context, path string, f func(object json.RawMessage) (done bool, err error)) error {
	query := "?watch=true"
	if strings.Contains(path, "?") {
		query = "&watch=true"
	}
	resp, err := p.send(ctx, http.MethodGet, "https://"+p.Address()+path+query, nil)
	if err != nil {
		return err
	}
	defer resp.Body.Close()
	for d := json.NewDecoder(resp.Body); ; {
		var change struct {
			Type   string
			Object json.RawMessage
		}
		err := d.Decode(&change)
		if err == nil && change.Type == "ERROR" { // The watch has lagged, and starts again.
			err = io.EOF
		}
		if err != nil {
			return fmt.Errorf("the watch on %s has ended: %w", path, errors.Join(ctx.Err(), err))
		}
		if done, err := f(change.Object); done || err != nil {
			return err
		}
	}
}

// Create creates an object.
func (p *Plane) Create(ctx context.Context, x map[string]any) error {
	version, kind := fmt.Sprint(x["apiVersion"]), fmt.Sprint(x["kind"])
	path := "/apis/" + version
	if !strings.Contains(version, "/") {
		path = "/api/" + version
	}
	if m, ok := x["metadata"].(map[string]any); ok && m["namespace"] != nil {
		path += "/namespaces/" + fmt.Sprint(m["namespace"])
	}
	plural, _ := meta.UnsafeGuessKindToResource(schema.GroupVersionKind{Kind: kind})
	_, err := p.Call(ctx, http.MethodPost, path+"/"+plural.Resource, x)
	return err
}

// ServiceAccountKubeconfig writes a kubeconfig for a service account, and returns its path.
func (p *Plane) ServiceAccountKubeconfig(ctx context.Context, namespace, account string) (string, error) {
	text, err := p.Call(ctx, http.MethodPost, "/api/v1/namespaces/"+namespace+"/serviceaccounts/"+account+"/token", map[string]any{
		"apiVersion": "authentication.k8s.io/v1", "kind": "TokenRequest", "spec": map[string]any{},
	})
	if err != nil {
		return "", err
	}
	var resp struct{ Status struct{ Token string } }
	if err := json.Unmarshal(text, &resp); err != nil {
		return "", err
	}
	file := p.File(account + ".kubeconfig")
	return file, os.WriteFile(file, []byte(p.kubeconfig(resp.Status.Token, namespace)), 0o600)
}

// kubeconfig returns the configuration of a client that authenticates with a token.
func (p *Plane) kubeconfig(token, namespace string) string {
	return fmt.Sprintf(`apiVersion: v1
kind: Config
clusters: [{name: lab, cluster: {server: "https://127.0.0.1:%d", insecure-skip-tls-verify: true}}]
users: [{name: user, user: {token: %s}}]
contexts: [{name: lab, context: {cluster: lab, user: user, namespace: %s}}]
current-context: lab
`, p.ports[APIServer], token, namespace)
}

// PublishResourceSlice creates the ResourceSlice that NVIDIA's DRA driver would publish for a simulated node.
func (p *Plane) PublishResourceSlice(ctx context.Context, node string, gpus int) error {
	type object = map[string]any
	devices := make([]object, gpus)
	for i := range devices {
		text := func(s string) object { return object{"string": s} }
		devices[i] = object{
			"name": fmt.Sprintf("gpu-%d", i), "capacity": object{"memory": object{"value": "81559Mi"}},
			"attributes": object{
				"type":        text("gpu"),
				"uuid":        text(fmt.Sprintf("GPU-%s-%d", node, i)),
				"productName": text("NVIDIA H100 80GB HBM3"),
			},
		}
	}
	return p.Create(ctx, object{
		"apiVersion": "resource.k8s.io/v1",
		"kind":       "ResourceSlice",
		"metadata":   object{"name": node + "-gpus"},
		"spec": object{
			"driver":   "gpu.nvidia.com",
			"nodeName": node,
			"pool":     object{"name": node, "generation": 1, "resourceSliceCount": 1},
			"devices":  devices,
		},
	})
}
