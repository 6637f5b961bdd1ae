// Package kubernetes runs gpupool's tasks on a Kubernetes cluster. It implements a driver, which reports nodes with
// GPUs as hosts, and a runner, which runs tasks in pods. Package local combines the two into a site, the backend that
// executes the scheduling engine's decisions.
//
// GPUs are scheduled as the cluster offers them, whole or as MIG instances, by count per node. kube-scheduler counts
// them, and the device plugin chooses which ones a pod gets. With DRA, gpupool can choose them itself
// (podctl/claims.go).
//
// The costs are:
//
//   - All pods and volumes are watched, since any pod may use GPUs, CPU or memory. A few kilobytes are cached for each.
//   - API calls grow with the pods that start and end, not with those that run.
//   - A change in a node's unmanaged pods costs one journal record, at most every 5 s.
//   - When nodes change, the eligible nodes of about 100 queued tasks per second are recomputed.
package kubernetes

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"log/slog"
	"net/http"
	"slices"
	"sync"
	"time"

	corev1 "k8s.io/api/core/v1"
	resourcev1 "k8s.io/api/resource/v1"
	storagev1 "k8s.io/api/storage/v1"
	apierrors "k8s.io/apimachinery/pkg/api/errors"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/fields"
	"k8s.io/apimachinery/pkg/runtime"
	"k8s.io/client-go/rest"
	"k8s.io/client-go/tools/cache"

	"github.com/gpupool/gpupool/internal/core/work"
	"github.com/gpupool/gpupool/internal/site/kubernetes/inventory"
	"github.com/gpupool/gpupool/internal/site/kubernetes/kubeapi"
	"github.com/gpupool/gpupool/internal/site/kubernetes/members"
	"github.com/gpupool/gpupool/internal/site/kubernetes/multicluster"
	"github.com/gpupool/gpupool/internal/site/kubernetes/podctl"
	"github.com/gpupool/gpupool/internal/site/kubernetes/podinfo"
	"github.com/gpupool/gpupool/internal/site/kubernetes/podio"
	"github.com/gpupool/gpupool/internal/site/kubernetes/utilisation"
	"github.com/gpupool/gpupool/internal/site/kubernetes/workload"
)

// Options of a Cluster. Zero values mean the defaults.
type Options struct {
	Kubeconfig     string        // default: kubectl's configuration, or the in-cluster one
	Namespace      string        // for the pods that gpupool creates; default: kubectl's, or the server pod's
	Installation   string        // ID that distinguishes gpupool installations in one cluster
	Image          string        // default image; if empty, tasks without an image need SharedHome
	SharedHome     *SharedHome   // nil unless tasks may run in their node's file system
	MaxScaleUpGPUs int           // limit on the GPUs that are requested from a cluster autoscaler
	ExactDevices   bool          // with DRA, gpupool also chooses whole GPUs, and has MIG instances created on demand
	Tolerate       []string      // keys of the node taints that managed pods tolerate
	OutputDir      string        // stores the output of pods that gpupool creates; "" = use the kubelet's logs only
	StartTimeout   time.Duration // for all pods of a task to run; default 5 minutes
	MaxGrace       time.Duration // the longest grace period of a pod that gpupool evicts; default 10 minutes
	Workers        WorkerOptions
	Secrets        func(tenant string, names []string) ([]string, error) // as NAME=VALUE; nil if there are none
	Neighbours     []multicluster.Neighbour                              // other clusters that may run queued Jobs
	Log            *slog.Logger
}

// Cluster implements driver.Driver, local.Runner and site.Adopter. It feeds the watches to its components, each of
// which has its own lock, and itself creates and starts pods.
type Cluster struct {
	opts        Options
	api         *kubeapi.Client
	wg          sync.WaitGroup
	lifetimeCtx context.Context // from Open to Close
	cancel      context.CancelFunc

	nodes      *inventory.Inventory
	pods       *members.Table
	binder     *podctl.Binder
	evictor    *podctl.Evictor
	holds      *podctl.Holds
	owners     *workload.Owners
	recorders  *podio.Recorders
	exporters  *utilisation.Exporters
	remoteJobs *multicluster.RemoteJobs
	hostRelays sync.Map // addresses by runner.ID; see dialHostRelay
	withoutDRA bool     // the cluster does not serve resource.k8s.io/v1; set by StartInformers

	superseded map[work.TaskID]bool // the tasks from which CheckJournal has detached pods
}

func newCluster(a *kubeapi.Client, o Options) *Cluster {
	if o.Log == nil {
		o.Log = slog.New(slog.DiscardHandler)
	}
	o.StartTimeout = cmp.Or(o.StartTimeout, 5*time.Minute)
	o.MaxGrace = cmp.Or(o.MaxGrace, work.DefaultMaxGrace)
	c := &Cluster{opts: o, api: a, recorders: podio.NewRecorders(a), owners: workload.NewOwners(a.GetJSON)}
	c.nodes = inventory.New(o.Namespace, o.Tolerate, o.ExactDevices)
	c.pods = members.NewTable(o.Installation, o.Namespace, c.nodes, members.Callbacks{
		OnlySidecarsLeft: c.endSidecars,
		TaskEnded:        c.resumeJob,
		NodeFault:        c.markDisrupted,
		StartReplacement: c.startReplacement,
	})
	c.binder = podctl.NewBinder(a, c.nodes, o.Installation, o.Log)
	c.evictor = podctl.NewEvictor(a, c.owners, o.Log)
	c.holds = podctl.NewHolds(a, c.IsCordoned, o.Log)
	c.exporters = utilisation.New(c.nodes, c.pods)
	c.remoteJobs = multicluster.New(a, c.pods, o.Installation, o.Log)
	return c
}

// initialSyncTimeout bounds the first list of all nodes and pods.
const initialSyncTimeout = 2 * time.Minute

// Open connects to a cluster. It knows no nodes or pods until StartInformers is called.
func Open(ctx context.Context, o Options) (*Cluster, error) {
	a, namespace, err := kubeapi.Connect(o.Kubeconfig)
	if err != nil {
		return nil, err
	}
	o.Namespace = cmp.Or(o.Namespace, namespace)
	c := newCluster(a, o)
	for _, x := range o.Neighbours {
		if err := c.remoteJobs.AddNeighbour(x); err != nil {
			return nil, err
		}
	}
	syncCtx, cancel := context.WithTimeout(ctx, initialSyncTimeout)
	defer cancel()
	for _, resource := range []string{"nodes", "pods"} { // Otherwise an error would only be in the informer's log.
		var refusal error
		err := kubeapi.Retry(syncCtx, func() error { // After a reboot, the API server may start later than gpupool.
			err := a.Get().Resource(resource).Param("limit", "1").Do(syncCtx).Error()
			if apierrors.IsUnauthorized(err) { // Wrong credentials at start-up must be reported at once.
				refusal, err = err, nil
			} else if err != nil {
				c.opts.Log.Warn("the Kubernetes API server is not reachable yet", "err", err)
			}
			return err
		})
		if err = cmp.Or(refusal, err); err != nil {
			return nil, fmt.Errorf("the Kubernetes cluster at %s does not allow listing its %s: %w", a.Config.Host, resource, err)
		}
	}
	c.lifetimeCtx, c.cancel = context.WithCancel(context.WithoutCancel(ctx))
	err = c.recorders.EnableRecording(c.lifetimeCtx, &c.wg, o.OutputDir)
	c.wg.Go(func() { c.recorders.TrimOutput(c.lifetimeCtx) })
	return c, err
}

// StartInformers starts the informers and waits until they have synced. Only the leader calls it, once. On a standby,
// nothing would call Forget, so the records of ended pods would accumulate.
func (c *Cluster) StartInformers(ctx context.Context) error {
	syncCtx, cancel := context.WithTimeout(ctx, initialSyncTimeout)
	defer cancel()
	informers, err := c.newInformers(syncCtx)
	if err != nil {
		return err
	}
	for _, w := range informers {
		c.wg.Go(func() { w.RunWithContext(c.lifetimeCtx) })
		if !cache.WaitForCacheSync(syncCtx.Done(), w.HasSynced) {
			return fmt.Errorf("the %s of the cluster could not be listed", w.resource)
		}
	}
	c.pods.MarkListed()
	c.wg.Go(func() { c.holds.Run(c.lifetimeCtx) })
	return nil
}

// newInformers returns the informers in the order in which they must sync. It fails if the server may not list one of
// their resources: without it, devices would be assigned twice, or pods placed where their volumes are not.
func (c *Cluster) newInformers(ctx context.Context) ([]informer, error) {
	a, inv := c.api, c.nodes
	draErr := c.checkListable(ctx, a.DRA, "resourceslices")
	if draErr == nil {
		draErr = c.checkListable(ctx, a.DRA, "resourceclaims")
	}
	if c.withoutDRA = apierrors.IsNotFound(draErr); c.withoutDRA {
		c.opts.Log.Info("this cluster does not serve resource.k8s.io/v1 (Kubernetes 1.34): GPUs of a DRA driver are not managed")
		draErr = nil
	}
	if err := cmp.Or(draErr, c.checkListable(ctx, a.Storage, "storageclasses"),
		c.checkListable(ctx, a.RESTClient, "persistentvolumes"), c.checkListable(ctx, a.RESTClient, "persistentvolumeclaims")); err != nil {
		return nil, err
	}

	informers := []informer{
		newInformer(a.RESTClient, "nodes", &corev1.Node{}, c.updateNode),
		newInformer(a.RESTClient, "pods", &corev1.Pod{}, c.updatePod),
	}
	if !c.withoutDRA { // ResourceSlices come before nodes, and ResourceClaims after pods.
		informers = slices.Insert(informers, 0, newInformer(a.DRA, "resourceslices", &resourcev1.ResourceSlice{}, inv.UpdateResourceSlice))
		informers = append(informers, newInformer(a.DRA, "resourceclaims", &resourcev1.ResourceClaim{}, inv.UpdateResourceClaim))
	}
	return append(informers,
		newInformer(a.Storage, "storageclasses", &storagev1.StorageClass{}, inv.UpdateStorageClass),
		newInformer(a.RESTClient, "persistentvolumes", &corev1.PersistentVolume{}, inv.UpdateVolume),
		newInformer(a.RESTClient, "persistentvolumeclaims", &corev1.PersistentVolumeClaim{}, inv.UpdateVolumeClaim)), nil
}

func (c *Cluster) updateNode(n *corev1.Node, gone bool) {
	c.nodes.UpdateNode(n, gone)
	c.holds.NodeChanged(n.Name)
}

// updatePod passes a pod's latest state to all components. The inventory comes first, so that a
// pod's resources are free by the time that the engine learns of its end.
func (c *Cluster) updatePod(p *corev1.Pod, gone bool) {
	var o work.Owner
	if id, ours := c.pods.MemberIDOf(p); ours {
		o = id.Owner()
		c.recorders.Observe(id, p, gone)
		c.holds.Observe(p, gone)
	}
	c.nodes.UpdatePod(p, o, gone)
	c.pods.Observe(p, gone)
	c.exporters.Observe(c.lifetimeCtx, &c.wg, p, gone)
}

// checkListable returns an error if the cluster lacks a resource, or if the server may not list it. Any other
// failure is inconclusive, so the result is nil.
func (c *Cluster) checkListable(ctx context.Context, client *rest.RESTClient, resource string) (unlistable error) {
	list := func(restClient *rest.RESTClient, name string) error {
		return restClient.Get().Resource(name).Param("limit", "1").Do(ctx).Error()
	}
	kubeapi.Retry(ctx, func() error { //nolint:errcheck // The informer keeps trying.
		err := list(client, resource)
		if apierrors.IsForbidden(err) {
			// gpupool may always list nodes, so that call shows whether RBAC is loaded. If it is, try once more, in
			// case it was loaded between the two calls.
			if list(c.api.RESTClient, "nodes") != nil {
				return errors.New("the API server has just started and has not loaded RBAC yet")
			}
			err = list(client, resource)
		}
		if kubeapi.HasStatus(err, http.StatusForbidden, http.StatusNotFound) {
			unlistable, err = err, nil // The answer is final, so stop retrying.
		}
		return err
	})
	if unlistable != nil {
		return fmt.Errorf("cannot list the %s of the cluster: %w", resource, kubeapi.WithRightsRemedy(unlistable))
	}
	return nil
}

// Address is the address of the cluster.
func (c *Cluster) Address() string { return c.api.Config.Host }

// CredentialsRefused implements site.Authenticated.
func (c *Cluster) CredentialsRefused() bool { return c.api.CredentialsRefused() }

// Close implements driver.Driver. Pods keep running.
func (c *Cluster) Close() error {
	c.cancel()
	c.wg.Wait()
	return nil
}

// informer watches all objects of one resource.
type informer struct {
	cache.Controller

	resource string
}

// newInformer calls onChange with the latest state of each object of a resource.
func newInformer[T runtime.Object](client *rest.RESTClient, resource string, kind T, onChange func(x T, gone bool)) informer {
	deliver := func(x any, gone bool) {
		if last, ok := x.(cache.DeletedFinalStateUnknown); ok {
			x = last.Obj
		}
		onChange(x.(T), gone)
	}
	_, w := cache.NewInformerWithOptions(cache.InformerOptions{
		ListerWatcher: cache.NewListWatchFromClient(client, resource, "", fields.Everything()),
		ObjectType:    kind,
		Transform:     trimObject,
		Handler: cache.ResourceEventHandlerFuncs{
			AddFunc: func(x any) { deliver(x, false) }, DeleteFunc: func(x any) { deliver(x, true) },
			UpdateFunc: func(old, x any) {
				// After a relist, an object that was replaced under its name comes as one update.
				if old.(metav1.Object).GetUID() != x.(metav1.Object).GetUID() {
					deliver(old, true)
				}
				deliver(x, false)
			},
		},
	})
	return informer{w, resource}
}

// trimObject drops the fields that gpupool never reads, before the informer caches an object.
func trimObject(x any) (any, error) {
	if object, ok := x.(metav1.Object); ok {
		object.SetManagedFields(nil)
	}
	switch x := x.(type) {
	case *corev1.Node:
		x.Status.Images = nil
	case *corev1.Pod:
		if utilisation.IsExporter(x) && podinfo.GPUsOf(x) == nil {
			return utilisation.TrimPod(x), nil
		}
		// AnnotationMemberID marks the pods of tasks. Of an unrelated pod, only the node and the requests matter.
		if podinfo.GPUsOf(x) == nil && !podinfo.IsGated(x) && x.Annotations[podinfo.AnnotationMemberID] == "" {
			return podinfo.Summary(x), nil
		}
		var kept []corev1.Volume
		for _, v := range x.Spec.Volumes {
			if v.PersistentVolumeClaim != nil {
				kept = append(kept, v)
			}
		}
		x.Spec.Volumes = kept
		for _, all := range [][]corev1.Container{x.Spec.InitContainers, x.Spec.Containers} {
			for i, k := range all {
				all[i] = corev1.Container{
					Name:          k.Name,
					Image:         k.Image,
					Resources:     k.Resources,
					RestartPolicy: k.RestartPolicy,
					Stdin:         k.Stdin,
					StdinOnce:     k.StdinOnce,
					TTY:           k.TTY,
					Ports:         k.Ports,
				}
				if at := slices.IndexFunc(k.Env, podio.IsForeground); at >= 0 {
					// Keep the marker that the submitter reads this pod's output.
					all[i].Env = []corev1.EnvVar{k.Env[at]}
				}
			}
		}
	case *corev1.PersistentVolume:
		x.Annotations = nil
		x.Spec = corev1.PersistentVolumeSpec{NodeAffinity: x.Spec.NodeAffinity}
	case *corev1.PersistentVolumeClaim:
		x.Status = corev1.PersistentVolumeClaimStatus{}
	case *resourcev1.ResourceSlice:
		if x.Spec.Driver != podinfo.ClassGPU {
			x.Spec.Devices = nil
		}
	case *resourcev1.ResourceClaim:
		x.Spec = resourcev1.ResourceClaimSpec{}
	}
	return x, nil
}
