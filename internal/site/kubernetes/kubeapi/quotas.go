package kubeapi

import (
	"context"
	"encoding/json"
	"maps"
	"slices"
	"strings"

	corev1 "k8s.io/api/core/v1"
	apiresource "k8s.io/apimachinery/pkg/api/resource"
	"k8s.io/component-helpers/resource"
)

// Room is what the ResourceQuotas of one namespace have left for pods. It is empty if none of them counts pods.
type Room []quotaRoom

type quotaRoom struct {
	name string
	spec *corev1.ResourceQuotaSpec
	left corev1.ResourceList
}

// ListRooms reads the ResourceQuotas of one namespace or, with "", those of all from the API server's cache.
func (c *Client) ListRooms(ctx context.Context, namespace string) (byNamespace map[string]Room, err error) {
	path := "/api/v1/resourcequotas?resourceVersion=0"
	if namespace != "" {
		path = "/api/v1/namespaces/" + namespace + "/resourcequotas"
	}
	var list corev1.ResourceQuotaList
	text, err := c.GetJSON(ctx, path)
	if err == nil {
		err = json.Unmarshal(text, &list)
	}
	byNamespace = map[string]Room{}
	for i := range list.Items {
		q := &list.Items[i]
		left := corev1.ResourceList{}
		for name, hard := range q.Spec.Hard { // map order is irrelevant: the result is a map
			if countsPods(name) {
				hard.Sub(q.Status.Used[name])
				left[name] = hard
			}
		}
		if len(left) > 0 {
			byNamespace[q.Namespace] = append(byNamespace[q.Namespace], quotaRoom{q.Name, &q.Spec, left})
		}
	}
	return byNamespace, err
}

// The names below are those of podComputeUsageHelper in Kubernetes' pkg/quota/v1/evaluator/core/pods.go.

func countsPods(name corev1.ResourceName) bool {
	hasPrefix := func(prefix string) bool { return strings.HasPrefix(string(name), prefix) }
	return slices.Contains([]corev1.ResourceName{"pods", "count/pods", "cpu", "memory", "ephemeral-storage"}, name) ||
		name != corev1.ResourceRequestsStorage && slices.ContainsFunc([]string{"requests.", "limits.", "hugepages-"}, hasPrefix)
}

func usageOf(p *corev1.Pod) corev1.ResourceList {
	one := *apiresource.NewQuantity(1, apiresource.DecimalSI)
	usage := corev1.ResourceList{"pods": one, "count/pods": one}
	for name, q := range resource.PodRequests(p, resource.PodResourcesOptions{}) { // map order is irrelevant: the result is a map
		usage[name], usage["requests."+name] = q, q
	}
	limits := resource.PodLimits(p, resource.PodResourcesOptions{})
	for _, name := range []corev1.ResourceName{"cpu", "memory", "ephemeral-storage"} {
		usage["limits."+name] = limits[name]
	}
	return usage
}

// covers reports whether the quota is sure to count a pod. Of the scopes, it knows only PriorityClass.
func (q quotaRoom) covers(p *corev1.Pod) bool {
	if len(q.spec.Scopes) > 0 || q.spec.ScopeSelector == nil {
		return len(q.spec.Scopes) == 0
	}
	return !slices.ContainsFunc(q.spec.ScopeSelector.MatchExpressions, func(x corev1.ScopedResourceSelectorRequirement) bool {
		class := p.Spec.PriorityClassName
		matches := map[corev1.ScopeSelectorOperator]bool{
			corev1.ScopeSelectorOpIn:           slices.Contains(x.Values, class),
			corev1.ScopeSelectorOpNotIn:        !slices.Contains(x.Values, class),
			corev1.ScopeSelectorOpExists:       class != "",
			corev1.ScopeSelectorOpDoesNotExist: class == "",
		}
		return x.ScopeName != corev1.ResourceQuotaScopePriorityClass || !matches[x.Operator]
	})
}

// After returns the room that some pods would leave. If they do not fit, shortage names what they lack, as in "the
// ResourceQuota team has too little requests.cpu left".
func (r Room) After(pods []*corev1.Pod) (rest Room, shortage string) {
	for _, q := range r {
		q.left = q.left.DeepCopy()
		names := slices.Sorted(maps.Keys(q.left))
		for _, p := range pods {
			if !q.covers(p) {
				continue
			}
			usage := usageOf(p)
			for _, name := range names {
				left, needed := q.left[name], usage[name]
				left.Sub(needed)
				q.left[name] = left
				if shortage == "" && needed.Sign() > 0 && left.Sign() < 0 {
					shortage = "the ResourceQuota " + q.name + " has too little " + string(name) + " left"
				}
			}
		}
		rest = append(rest, q)
	}
	return rest, shortage
}
