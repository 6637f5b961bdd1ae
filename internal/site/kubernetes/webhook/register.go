package webhook

import (
	"bytes"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"reflect"
	"time"

	corev1 "k8s.io/api/core/v1"
	apierrors "k8s.io/apimachinery/pkg/api/errors"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/runtime"
	"k8s.io/apimachinery/pkg/types"

	"github.com/gpupool/gpupool/internal/site/kubernetes/kubeapi"
)

const (
	secretName = "gpupool-webhook" //nolint:gosec // This is the Secret's name, not its content.
	secretKey  = "authorities.pem"
)

// configuration holds the fields of a MutatingWebhookConfiguration that the server maintains.
type configuration struct {
	metav1.TypeMeta
	Metadata metav1.ObjectMeta `json:"metadata"`
	Webhooks []struct {
		ClientConfig clientConfig `json:"clientConfig"`
	} `json:"webhooks"`

	apiPath string
}

type clientConfig struct {
	URL      string      `json:"url,omitempty"`
	Service  *serviceRef `json:"service,omitempty"`
	CABundle []byte      `json:"caBundle,omitempty"`
}

type serviceRef struct {
	Namespace string `json:"namespace"`
	Name      string `json:"name"`
	Path      string `json:"path"`
	Port      int    `json:"port"`
}

// register renews the CAs, tells the API server to trust them, and then renews this replica's
// certificate. It writes only what differs. The caller holds s.mu.
func (s *Server) register(ctx context.Context, now time.Time) error {
	config, err := s.readConfiguration(ctx, kubeapi.PodWebhooks)
	if err != nil {
		return fmt.Errorf("cannot read the MutatingWebhookConfiguration: %w", err)
	}
	cas, err := s.renewAuthorities(ctx, config, now)
	if err != nil {
		return fmt.Errorf("cannot maintain the Secret %s/%s: %w", namespace, secretName, err)
	}
	var jobsErr error // Pods can be admitted without those configurations.
	if s.advertise {  // Outside the cluster, only the leader points the API server at itself.
		jobsErr = errors.Join(s.registerIfPresent(ctx, kubeapi.JobWebhooks, jobsPath, cas.bundle()),
			s.registerIfPresent(ctx, kubeapi.ProbeWebhook, probePath, cas.bundle()))
		if err := s.updateConfiguration(ctx, config, path, cas.bundle()); err != nil {
			return fmt.Errorf("cannot update the MutatingWebhookConfiguration: %w", err)
		}
	}
	signer := cas.signer(now)
	if signer.cert.Equal(s.signedBy) {
		return jobsErr
	}
	certificate, err := signer.issue(s.host)
	if err != nil {
		return err
	}
	s.signedBy = signer.cert
	s.certificate.Store(certificate)
	return jobsErr
}

func (s *Server) readConfiguration(ctx context.Context, apiPath string) (*configuration, error) {
	config := &configuration{apiPath: apiPath}
	text, err := s.o.Client.Get().AbsPath(apiPath).SetHeader("Accept", runtime.ContentTypeJSON).DoRaw(ctx)
	if err == nil {
		err = json.Unmarshal(text, config)
	}
	return config, err
}

func (s *Server) registerIfPresent(ctx context.Context, apiPath, urlPath string, bundle []byte) error {
	config, err := s.readConfiguration(ctx, apiPath)
	if err == nil {
		err = s.updateConfiguration(ctx, config, urlPath, bundle)
	}
	if err != nil && !apierrors.IsNotFound(err) {
		return fmt.Errorf("cannot update %s: %w", apiPath, err)
	}
	return nil
}

// renewAuthorities returns the CAs in the Secret, which it creates or updates if necessary. Of two
// replicas that write at once, one gets a conflict. The Secret is deleted with its owner.
func (s *Server) renewAuthorities(ctx context.Context, owner *configuration, now time.Time) (authorities, error) {
	var secret corev1.Secret
	err := s.o.Client.Get().Namespace(namespace).Resource("secrets").Name(secretName).Do(ctx).Into(&secret)
	missing := apierrors.IsNotFound(err)
	if err != nil && !missing {
		return nil, err
	}
	cas, err := parseAuthorities(secret.Data[secretKey]).renew(now)
	if err != nil {
		return nil, err
	}
	text, err := cas.encode()
	if err != nil || bytes.Equal(text, secret.Data[secretKey]) {
		return cas, err
	}
	secret.Name, secret.Data = secretName, map[string][]byte{secretKey: text}
	secret.OwnerReferences = []metav1.OwnerReference{{
		APIVersion: owner.APIVersion, Kind: owner.Kind, Name: owner.Metadata.Name, UID: owner.Metadata.UID,
	}}
	write := s.o.Client.Put().Name(secretName)
	if missing {
		write = s.o.Client.Post()
	}
	return cas, write.Namespace(namespace).Resource("secrets").Body(&secret).Do(ctx).Error()
}

func (s *Server) updateConfiguration(ctx context.Context, config *configuration, urlPath string, bundle []byte) error {
	want := clientConfig{Service: &serviceRef{namespace, name, urlPath, 443}, CABundle: bundle}
	if s.url != "" {
		want = clientConfig{URL: s.url + urlPath, CABundle: bundle}
	}
	var changes patch
	for i, hook := range config.Webhooks {
		if !reflect.DeepEqual(hook.ClientConfig, want) {
			changes.add(fmt.Sprintf("/webhooks/%d/clientConfig", i), want)
		}
	}
	if len(changes) == 0 {
		return nil
	}
	// The version keeps a slow replica from overwriting a newer bundle.
	changes.add("/metadata/resourceVersion", config.Metadata.ResourceVersion)
	body, err := json.Marshal(changes)
	if err != nil {
		return err
	}
	return s.o.Client.Patch(types.JSONPatchType).AbsPath(config.apiPath).Body(body).Do(ctx).Error()
}
