package workload

import (
	"bytes"
	"slices"
	"testing"

	"github.com/goccy/go-yaml"

	manifests "github.com/gpupool/gpupool/deploy/kubernetes"
)

// TestRBACCoversKinds checks that the ClusterRole lets the server read each known kind, and suspend
// those that can be suspended. Without that, their pods would silently be scheduled one by one.
func TestRBACCoversKinds(t *testing.T) {
	type rule struct {
		APIGroups        []string `yaml:"apiGroups"`
		Resources, Verbs []string
	}
	text, err := manifests.Objects.ReadFile("rights.yaml")
	if err != nil {
		t.Fatal(err)
	}
	var rules []rule
	for document := range bytes.SplitSeq(text, []byte("\n---\n")) {
		var object struct {
			Kind  string
			Rules []rule
		}
		if err := yaml.Unmarshal(document, &object); err != nil {
			t.Fatal(err)
		}
		if object.Kind == "ClusterRole" {
			rules = append(rules, object.Rules...)
		}
	}
	for _, k := range kinds() {
		verbs := []string{"get"}
		if k.suspendableVersions != nil {
			verbs = append(verbs, "list", "patch")
		}
		for _, verb := range verbs {
			if !slices.ContainsFunc(rules, func(r rule) bool {
				return slices.Contains(r.APIGroups, k.group) && slices.Contains(r.Verbs, verb) &&
					(slices.Contains(r.Resources, k.resource()) || slices.Contains(r.Resources, "*"))
			}) {
				t.Errorf("rights.yaml does not allow %s on %s of the API group %q", verb, k.resource(), k.group)
			}
		}
	}
}
