package podctl

import (
	"strings"
	"testing"
	"time"

	"github.com/gpupool/gpupool/internal/site/kubernetes/kubetest"
	"github.com/gpupool/gpupool/internal/site/kubernetes/podinfo"
	"github.com/gpupool/gpupool/internal/site/unittest"
)

func TestHolds(t *testing.T) {
	for name, c := range map[string]struct {
		cordoned, held    bool
		annotation, value string
		want              string // in the patch
	}{
		"left alone":            {},
		"cordoned":              {cordoned: true, want: `"karpenter.sh/do-not-disrupt":"true"},"labels":{"gpupool.dev/held":"true"}`},
		"with the user's mark":  {true, false, annotationDoNotDisrupt, "true", `"annotations":{},"labels":{"gpupool.dev/held":"true"}`},
		"just evicted":          {false, true, podinfo.AnnotationHeldAt, time.Now().Add(time.Hour).Format(time.RFC3339), ""},
		"uncordoned":            {false, true, annotationOwnDoNotDisrupt, "true", `"karpenter.sh/do-not-disrupt":null},"labels":{"gpupool.dev/held":null}`},
		"the user's mark stays": {false, true, annotationDoNotDisrupt, "true", `"annotations":{"gpupool.dev/held-at":null}`},
	} {
		stub, p := kubetest.NewStub(t), kubetest.MakePod("p").Annotation(c.annotation, c.value).Pod
		if c.held {
			p.Labels = map[string]string{podinfo.LabelHeld: "true"}
		}
		kubetest.Must(t, NewHolds(stub.Client, func(string) bool { return c.cordoned }, nil).sync(t.Context(), p))
		got := stub.Body("PATCH pods/p")
		unittest.Equal(t, name+": "+got, strings.Contains(got, c.want) && (got == "") == (c.want == ""), true)
	}
}
