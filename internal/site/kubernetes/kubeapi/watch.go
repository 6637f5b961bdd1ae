package kubeapi

import (
	"context"
	"net/http"
	"slices"
	"strings"
	"time"

	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/apis/meta/v1/unstructured"
	"k8s.io/apimachinery/pkg/runtime"
	"k8s.io/apimachinery/pkg/runtime/schema"
	"k8s.io/apimachinery/pkg/types"
	"k8s.io/apimachinery/pkg/watch"
	"k8s.io/client-go/dynamic"
	"k8s.io/client-go/tools/cache"
)

// absentKindPause is how long a kind that the cluster does not serve, or gpupool may not watch, is not tried again.
const absentKindPause = 30 * time.Second

// WatchAll reports each object of a collection, such as /apis/batch/v1/jobs, and then its changes, until ctx ends. A deleted
// object is nil. It keeps no object, and waits for a kind that is installed later.
func (c *Client) WatchAll(ctx context.Context, collection string, report func(types.UID, *unstructured.Unstructured), failed func(error)) {
	client, err := dynamic.NewForConfig(c.Config)
	if err != nil {
		failed(err)
		return
	}
	parts := strings.Split(collection, "/")
	resource := client.Resource(schema.GroupVersionResource{Group: parts[2], Version: parts[3], Resource: parts[4]})
	source := &cache.ListWatch{
		ListWithContextFunc: func(ctx context.Context, o metav1.ListOptions) (runtime.Object, error) { return resource.List(ctx, o) },
		WatchFuncWithContext: func(ctx context.Context, o metav1.ListOptions) (watch.Interface, error) {
			return resource.Watch(ctx, o)
		},
	}
	reflector := cache.NewReflector(source, &unstructured.Unstructured{}, &reporter{report: report, known: map[types.UID]bool{}}, 0)
	for ctx.Err() == nil {
		_, err := c.GetJSON(ctx, collection+"?limit=1") // The reflector would log each failure.
		if err == nil {
			err = reflector.ListAndWatchWithContext(ctx)
		}
		pause := time.Second
		if HasStatus(err, http.StatusNotFound, http.StatusForbidden) && parts[2] != "batch" {
			pause = absentKindPause
		}
		if err != nil && ctx.Err() == nil {
			failed(err)
		}
		select {
		case <-ctx.Done():
		case <-time.After(pause):
		}
	}
}

// reporter is a cache.ReflectorStore that passes objects on.
type reporter struct {
	report func(types.UID, *unstructured.Unstructured)
	known  map[types.UID]bool
}

// Add implements cache.ReflectorStore.
func (r *reporter) Add(x any) error { return r.Update(x) }

// Update implements cache.ReflectorStore.
func (r *reporter) Update(x any) error {
	u := x.(*unstructured.Unstructured)
	r.known[u.GetUID()] = true
	r.report(u.GetUID(), u)
	return nil
}

// Delete implements cache.ReflectorStore.
func (r *reporter) Delete(x any) error {
	uid := x.(*unstructured.Unstructured).GetUID()
	delete(r.known, uid)
	r.report(uid, nil)
	return nil
}

// Replace implements cache.ReflectorStore. It reports the oldest object first, which is the order of the queue.
func (r *reporter) Replace(all []any, _ string) error {
	before := r.known
	r.known = map[types.UID]bool{}
	slices.SortStableFunc(all, func(a, b any) int {
		return a.(metav1.Object).GetCreationTimestamp().Compare(b.(metav1.Object).GetCreationTimestamp().Time)
	})
	for _, x := range all {
		_ = r.Update(x) // It never fails.
	}
	for uid := range before { // map order is irrelevant: the iterations are independent
		if !r.known[uid] {
			r.report(uid, nil)
		}
	}
	return nil
}

// Resync implements cache.ReflectorStore.
func (*reporter) Resync() error { return nil }
