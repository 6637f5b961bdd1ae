package modelstatus

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"maps"
	"slices"
	"strings"
	"time"

	corev1 "k8s.io/api/core/v1"

	"github.com/gpupool/gpupool/internal/site"
	"github.com/gpupool/gpupool/internal/site/kubernetes/kubeapi"
)

const (
	pollInterval = time.Second
	// prewarmWait is how long an untried model is given to begin its start. It may never begin without a request.
	prewarmWait = time.Minute
)

// Await waits until the server has applied the models with this digest, and has finished starting them. It fails if one
// has a problem, or if ctx ends first. It says on progress what it waits for.
func Await(ctx context.Context, api *kubeapi.Client, digest string, progress io.Writer) error {
	lastWait := "the cluster has not answered"
	lastActive := time.Now()
	for ticks := time.Tick(pollInterval); ; {
		var wait string
		switch models, err := read(ctx, api, digest); {
		case ctx.Err() != nil:
			return fmt.Errorf("gave up waiting for the models: %s", lastWait)
		case err != nil:
			wait = err.Error()
			lastActive = time.Now()
		case len(models.Problems) > 0:
			return problemsError(models.Problems)
		case len(models.Starting) > 0:
			wait = "still starting: " + strings.Join(models.Starting, ", ")
			lastActive = time.Now()
		case len(models.Untried) > 0 && time.Since(lastActive) < prewarmWait:
			wait = "not tested, because no engine has started yet: " + strings.Join(models.Untried, ", ")
		default:
			fmt.Fprintln(progress, "no model reports a problem")
			return nil
		}
		if wait != lastWait {
			fmt.Fprintln(progress, wait)
			lastWait = wait
		}
		select {
		case <-ctx.Done():
		case <-ticks:
		}
	}
}

// read fails unless the published state is current. The annotation outlives the server that wrote it.
func read(ctx context.Context, api *kubeapi.Client, digest string) (models site.DeclaredModels, err error) {
	set, err := readStatefulSet(ctx, api)
	if err != nil {
		return models, fmt.Errorf("cannot read the server's StatefulSet: %w", err)
	}
	isUpdated := set.Status.ObservedGeneration == set.Metadata.Generation && set.Status.UpdatedReplicas == set.Status.Replicas
	if set.Metadata.UID != "" && (!isUpdated || set.Status.ReadyReplicas == 0) {
		return models, errors.New("the server is not ready: kubectl -n gpupool describe pod gpupool-0 says why")
	}
	var account corev1.ServiceAccount
	if err := api.Get().Namespace(installed).Resource("serviceaccounts").Name(installed).Do(ctx).Into(&account); err != nil {
		return models, fmt.Errorf("cannot read the server's ServiceAccount: %w", err)
	}
	if json.Unmarshal([]byte(account.Annotations[annotation]), &models) != nil || models.Digest != digest {
		return models, errors.New("the server has not loaded these models yet; after two minutes, see kubectl -n gpupool logs gpupool-0")
	}
	return models, nil
}

func problemsError(problems map[string]string) error {
	var errs []error
	for _, name := range slices.Sorted(maps.Keys(problems)) {
		errs = append(errs, fmt.Errorf("model %s: %s", name, problems[name]))
	}
	return errors.Join(errs...)
}
