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

	"github.com/gpupool/gpupool/internal/site/kubernetes/podinfo"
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
			if podinfo.QuotaCountsPods(name) {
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

// usageOf follows podComputeUsageHelper in Kubernetes' pkg/quota/v1/evaluator/core/pods.go.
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

// covers reports whether the quota counts a pod, as podMatchesScopeFunc in that file decides.
func (q quotaRoom) covers(p *corev1.Pod) bool {
	var scopes []corev1.ScopedResourceSelectorRequirement
	for _, name := range q.spec.Scopes {
		scopes = append(scopes, corev1.ScopedResourceSelectorRequirement{ScopeName: name, Operator: corev1.ScopeSelectorOpExists})
	}
	if q.spec.ScopeSelector != nil {
		scopes = append(scopes, q.spec.ScopeSelector.MatchExpressions...)
	}
	return !slices.ContainsFunc(scopes, func(x corev1.ScopedResourceSelectorRequirement) bool { return !isInScope(p, x) })
}

// isInScope takes a pod to be outside a scope that is unknown. If it is refused after all, its task gives its GPUs back.
func isInScope(p *corev1.Pod, x corev1.ScopedResourceSelectorRequirement) bool {
	switch class := p.Spec.PriorityClassName; x.ScopeName {
	case corev1.ResourceQuotaScopeTerminating, corev1.ResourceQuotaScopeNotTerminating:
		return (p.Spec.ActiveDeadlineSeconds != nil) == (x.ScopeName == corev1.ResourceQuotaScopeTerminating)
	case corev1.ResourceQuotaScopeBestEffort, corev1.ResourceQuotaScopeNotBestEffort:
		usage := usageOf(p)
		return (usage.Cpu().IsZero() && usage.Memory().IsZero()) == (x.ScopeName == corev1.ResourceQuotaScopeBestEffort)
	case corev1.ResourceQuotaScopePriorityClass:
		return map[corev1.ScopeSelectorOperator]bool{
			corev1.ScopeSelectorOpIn:           slices.Contains(x.Values, class),
			corev1.ScopeSelectorOpNotIn:        !slices.Contains(x.Values, class),
			corev1.ScopeSelectorOpExists:       class != "",
			corev1.ScopeSelectorOpDoesNotExist: class == "",
		}[x.Operator]
	default:
		return false
	}
}

// After returns the room that some pods would leave. If they do not fit, shortage names what they lack, as in "the
// ResourceQuota team has too little requests.cpu left".
func (r Room) After(pods []*corev1.Pod) (rest Room, shortage string) {
	rest = r.change(pods, func(quota string, name corev1.ResourceName, left *apiresource.Quantity, needed apiresource.Quantity) {
		if left.Sub(needed); shortage == "" && needed.Sign() > 0 && left.Sign() < 0 {
			shortage = "the ResourceQuota " + quota + " has too little " + string(name) + " left"
		}
	})
	return rest, shortage
}

// Unspecified says which CPU or memory a quota requires of each container and a pod lacks, or returns "" (Constraints in that file).
func (r Room) Unspecified(p *corev1.Pod) string {
	for _, q := range r {
		for _, name := range slices.Sorted(maps.Keys(q.left)) {
			plain, isLimit := strings.CutPrefix(strings.TrimPrefix(string(name), "requests."), "limits.")
			lacks := func(c corev1.Container) bool {
				_, has := map[bool]corev1.ResourceList{true: c.Resources.Limits, false: c.Resources.Requests}[isLimit][corev1.ResourceName(plain)]
				return !has
			}
			isRequired := (plain == "cpu" || plain == "memory") && p.Spec.Resources == nil && q.covers(p)
			if isRequired && slices.ContainsFunc(slices.Concat(p.Spec.Containers, p.Spec.InitContainers), lacks) {
				return "the ResourceQuota " + q.name + " requires each container to specify " + string(name)
			}
		}
	}
	return ""
}

// CouldHold returns how many copies of a pod the quotas would allow if they were unused, up to some number.
func (r Room) CouldHold(p *corev1.Pod, count int) int {
	usage := usageOf(p)
	for _, q := range r {
		for name := range q.left { // map order is irrelevant: a minimum
			if hard, needed := q.spec.Hard[name], usage[name]; needed.Sign() > 0 && q.covers(p) {
				count = int(min(float64(count), hard.AsApproximateFloat64()/needed.AsApproximateFloat64()+1e-6))
			}
		}
	}
	return count
}

// Without returns the room that there will be once some pods, which the quotas count now, are gone.
func (r Room) Without(pods []*corev1.Pod) Room {
	return r.change(pods, func(_ string, _ corev1.ResourceName, left *apiresource.Quantity, needed apiresource.Quantity) {
		left.Add(needed)
	})
}

// change returns a copy in which apply has been called for each pod, and each resource of the quotas that count it.
func (r Room) change(pods []*corev1.Pod, apply func(quota string, name corev1.ResourceName, left *apiresource.Quantity, needed apiresource.Quantity)) Room {
	changed := slices.Clone(r)
	for i, q := range changed {
		changed[i].left = q.left.DeepCopy()
		names := slices.Sorted(maps.Keys(q.left))
		for _, p := range pods {
			if !q.covers(p) {
				continue
			}
			usage := usageOf(p)
			for _, name := range names {
				left := changed[i].left[name]
				apply(q.name, name, &left, usage[name])
				changed[i].left[name] = left
			}
		}
	}
	return changed
}
