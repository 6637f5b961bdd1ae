package modelstatus

import (
	"context"
	"fmt"
	"io"
	"net/http"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/gpupool/gpupool/internal/site"
	"github.com/gpupool/gpupool/internal/site/kubernetes/kubetest"
	"github.com/gpupool/gpupool/internal/site/unittest"
)

const (
	event = "POST events"
	patch = "PATCH serviceaccounts/gpupool"
)

func TestProblemIsPublishedOnceAndRenewed(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		api := kubetest.NewStub(t)
		api.Reply("GET statefulsets/gpupool", `{"metadata": {"uid": "set"}}`)
		p := NewPublisher(api.Client)
		broken := site.DeclaredModels{Problems: map[string]string{"chat": strings.Repeat("é", maxTotalBytes) + "unknown flag"}}
		expect := func(models site.DeclaredModels, writes ...string) {
			t.Helper()
			_ = p.Publish(t.Context(), models) // The writes show what failed.
			unittest.Equal(t, "writes", api.TakeWrites(), strings.Join(writes, ", "))
		}
		api.Reply(event, http.StatusInternalServerError)
		expect(broken, event, patch)
		api.Reply(event, nil)
		expect(broken, event)
		for _, want := range []string{`"uid":"set"`, "Warning", "model chat: é", "é … é", "unknown flag"} {
			unittest.Contains(t, "event", api.Body(event), want)
		}
		expect(broken)
		time.Sleep(renewEvery)
		expect(broken, event, patch)
		time.Sleep(rewordAfter)
		expect(site.DeclaredModels{}, event, patch)
		expect(site.DeclaredModels{})
	})
}

func TestAwait(t *testing.T) {
	problems := map[string]string{"chat": "unknown flag"}
	for _, c := range []struct {
		models site.DeclaredModels
		ready  int
		want   string
	}{
		{site.DeclaredModels{Digest: "new"}, 1, "<nil>"},
		{site.DeclaredModels{Digest: "new", Untried: []string{"chat"}}, 1, "<nil>"},
		{site.DeclaredModels{Digest: "new"}, 0, "the server is not ready"},
		{site.DeclaredModels{Digest: "new", Problems: problems}, 1, "model chat: unknown flag"},
		{site.DeclaredModels{Digest: "old", Problems: problems}, 1, "has not loaded these models"},
		{site.DeclaredModels{Digest: "new", Starting: []string{"chat"}}, 1, "still starting: chat"},
	} {
		synctest.Test(t, func(t *testing.T) {
			api := kubetest.NewStub(t)
			api.Reply("GET statefulsets/gpupool", fmt.Sprintf(`{"metadata": {"uid": "set"}, "status": {"readyReplicas": %d}}`, c.ready))
			kubetest.Must(t, NewPublisher(api.Client).Publish(t.Context(), c.models))
			api.Reply("GET serviceaccounts/gpupool", api.Body(patch))
			ctx, cancel := context.WithTimeout(t.Context(), 2*prewarmWait+pollInterval/2)
			defer cancel()
			unittest.Contains(t, "result", fmt.Sprint(Await(ctx, api.Client, "new", io.Discard)), c.want)
		})
	}
}
