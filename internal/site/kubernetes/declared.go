package kubernetes

import (
	"context"
	"io"

	"github.com/gpupool/gpupool/internal/site"
	"github.com/gpupool/gpupool/internal/site/kubernetes/kubeapi"
	"github.com/gpupool/gpupool/internal/site/kubernetes/modelstatus"
)

// ModelPublisher returns a new publisher of the configured models' state. Each term as the leader needs its own, because
// another replica may have written meanwhile.
func (c *Cluster) ModelPublisher() site.ModelPublisher { return modelstatus.NewPublisher(c.api) }

// AwaitModels connects to a cluster and calls modelstatus.Await.
func AwaitModels(ctx context.Context, kubeconfig, digest string, progress io.Writer) error {
	api, _, err := kubeapi.Connect(kubeconfig)
	if err != nil {
		return err
	}
	return modelstatus.Await(ctx, api, digest, progress)
}
