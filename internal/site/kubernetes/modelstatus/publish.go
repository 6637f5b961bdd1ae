// Package modelstatus shows the state of the configuration file's models in the cluster. The server records each
// problem as an event, and the whole state on its ServiceAccount. The chart's test reads it there, and so needs no token.
// A state that stays the same is written again only every 45 minutes.
package modelstatus

import (
	"context"
	"encoding/json"
	"errors"
	"maps"
	"net/http"
	"slices"
	"strings"
	"time"

	corev1 "k8s.io/api/core/v1"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/types"

	"github.com/gpupool/gpupool/internal/site"
	"github.com/gpupool/gpupool/internal/site/kubernetes/kubeapi"
)

const (
	installed       = "gpupool" // the name of the namespace, the ServiceAccount and the StatefulSet
	statefulSetPath = "/apis/apps/v1/namespaces/gpupool/statefulsets/gpupool"
	annotation      = "gpupool.dev/models"

	// renewEvery is less than the hour after which the API server deletes an event.
	renewEvery = 45 * time.Minute
	// rewordAfter limits the events of a problem whose text changes with each attempt.
	rewordAfter = time.Minute

	maxProblemBytes = 2 << 10
	maxTotalBytes   = 128 << 10 // All annotations of an object may have 256 KiB.
)

// Publisher writes the state. It is not safe for concurrent use.
type Publisher struct {
	api        *kubeapi.Client
	annotation written
	events     map[string]written // by model, while it has a problem
}

type written struct {
	text string
	at   time.Time
}

// isDue reports whether text should be written now. One that differs waits until w is minAge old.
func (w written) isDue(text string, minAge time.Duration) bool {
	age := time.Since(w.at)
	return age >= renewEvery || text != w.text && age >= minAge
}

// NewPublisher returns a publisher that has written nothing yet.
func NewPublisher(api *kubeapi.Client) *Publisher {
	return &Publisher{api: api, events: map[string]written{}}
}

// Publish writes what has changed.
func (p *Publisher) Publish(ctx context.Context, models site.DeclaredModels) error {
	models.Problems = shortened(models.Problems)
	return errors.Join(p.recordEvents(ctx, models.Problems), p.annotate(ctx, models))
}

// shortened keeps both ends of a long problem, because an engine's output ends with its error.
func shortened(problems map[string]string) map[string]string {
	out := map[string]string{}
	for name, text := range problems { // map order is irrelevant: the result is a map
		text = strings.TrimPrefix(text, "model "+name+": ") // Each reader adds the name.
		if half := min(maxProblemBytes, maxTotalBytes/len(problems)) / 2; len(text) > 2*half {
			text = text[:half] + " … " + text[len(text)-half:]
		}
		out[name] = strings.ToValidUTF8(text, "")
	}
	return out
}

func (p *Publisher) annotate(ctx context.Context, models site.DeclaredModels) error {
	state, err := json.Marshal(models)
	if err != nil || !p.annotation.isDue(string(state), 0) {
		return err
	}
	patch, err := json.Marshal(map[string]any{"metadata": map[string]any{"annotations": map[string]string{annotation: string(state)}}})
	if err != nil {
		return err
	}
	err = p.api.Patch(types.MergePatchType).Namespace(installed).Resource("serviceaccounts").Name(installed).Body(patch).Do(ctx).Error()
	if err == nil || kubeapi.HasStatus(err, http.StatusNotFound) { // A server outside the cluster may have no such account.
		p.annotation = written{string(state), time.Now()}
	}
	return err
}

func (p *Publisher) recordEvents(ctx context.Context, problems map[string]string) error {
	for _, name := range slices.Sorted(maps.Keys(problems)) {
		if !p.events[name].isDue(problems[name], rewordAfter) {
			continue
		}
		if err := p.record(ctx, corev1.EventTypeWarning, "model "+name+": "+problems[name]); err != nil {
			return err
		}
		p.events[name] = written{problems[name], time.Now()}
	}
	for _, name := range slices.Sorted(maps.Keys(p.events)) {
		if problems[name] != "" || !p.events[name].isDue("", rewordAfter) {
			continue
		}
		if err := p.record(ctx, corev1.EventTypeNormal, "model "+name+" no longer reports that problem"); err != nil {
			return err
		}
		delete(p.events, name)
	}
	return nil
}

// statefulSet has the fields of the server's StatefulSet that this package reads.
type statefulSet struct {
	Metadata metav1.ObjectMeta
	Status   struct{ ObservedGeneration, Replicas, UpdatedReplicas, ReadyReplicas int64 }
}

// readStatefulSet returns the zero value if the server runs outside the cluster.
func readStatefulSet(ctx context.Context, api *kubeapi.Client) (set statefulSet, err error) {
	text, err := api.GetJSON(ctx, statefulSetPath)
	if err == nil {
		err = json.Unmarshal(text, &set)
	}
	return set, kubeapi.IgnoreStatus(err, http.StatusNotFound)
}

// record records an event on the server's StatefulSet. kubectl describe finds it only by the UID.
func (p *Publisher) record(ctx context.Context, eventType, message string) error {
	set, err := readStatefulSet(ctx, p.api)
	if err != nil {
		return err
	}
	object := corev1.ObjectReference{APIVersion: "apps/v1", Kind: "StatefulSet", Namespace: installed, Name: installed, UID: set.Metadata.UID}
	return p.api.RecordEvent(ctx, object, eventType, message)
}
