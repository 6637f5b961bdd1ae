package workload

import (
	"cmp"
	"context"
	"encoding/json"
	"fmt"
	"path"
	"strings"
	"sync"
	"time"

	batchv1 "k8s.io/api/batch/v1"
	corev1 "k8s.io/api/core/v1"
	apierrors "k8s.io/apimachinery/pkg/api/errors"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/apis/meta/v1/unstructured"
	"k8s.io/apimachinery/pkg/types"
)

// Owners reads the controllers of pods, and caches them. It is safe for concurrent use.
type Owners struct {
	fetch func(ctx context.Context, path string) ([]byte, error)

	mu          sync.Mutex
	objects     map[string]*Object   // by namespace and UID, since a pod can name the owners of other namespaces
	lastTimeout map[string]time.Time // by API group and version: when a read last timed out
	resources   map[string]string    // plural resource names, by API version and kind
}

// NewOwners returns an empty cache. get reads a path of the API server as JSON.
func NewOwners(get func(ctx context.Context, path string) ([]byte, error)) *Owners {
	return &Owners{fetch: get, lastTimeout: map[string]time.Time{}, objects: map[string]*Object{}, resources: map[string]string{}}
}

const (
	// maxDepth bounds a chain of controllers, because two objects can own each other.
	maxDepth = 10
	// maxCached is the number of owners at which the cache is emptied.
	maxCached = 10_000
)

// A read blocks the queueing of all pods. So after a timeout, as with a broken conversion webhook, reads of that API
// group fail immediately for timeoutCooldown.
const (
	readTimeout     = 5 * time.Second
	timeoutCooldown = 15 * time.Second
)

// get reads an API path, subject to readTimeout and timeoutCooldown.
func (o *Owners) get(ctx context.Context, apiPath string) ([]byte, error) {
	api, _, _ := strings.Cut(apiPath, "/namespaces/")
	o.mu.Lock()
	lastTimeout := o.lastTimeout[api]
	o.mu.Unlock()
	if time.Since(lastTimeout) < timeoutCooldown {
		return nil, context.DeadlineExceeded
	}
	began := time.Now()
	ctx, cancel := context.WithTimeout(ctx, readTimeout)
	defer cancel()
	text, err := o.fetch(ctx, apiPath)
	isBuiltIn := !strings.Contains(api, ".") // Groups such as batch have no conversion webhooks.
	if time.Since(began) >= readTimeout && !isBuiltIn {
		o.mu.Lock()
		defer o.mu.Unlock()
		o.lastTimeout[api] = time.Now()
	}
	return text, err
}

// Object is an owner as it was last read.
type Object struct {
	metav1.TypeMeta
	Metadata metav1.ObjectMeta

	kind      Kind
	known     bool   // its kind is listed in kinds.go
	malformed bool   // it is listed, but the object does not have its schema
	forbidden bool   // RBAC denies reading it, or the cluster does not serve its API version
	gone      bool   // it was deleted, or replaced by another object of the same name
	path      string // its API path
	readAt    time.Time

	// These are read only for the kinds that gpupool suspends.
	suspend     bool
	lastApplied *bool // the suspend field in the manifest of the last client-side apply
	managers    []manager
}

// Decode reads an owner. An object that does not have its kind's schema counts as one of an unknown kind.
func Decode(text []byte) (*Object, error) {
	x := &Object{}
	if err := json.Unmarshal(text, x); err != nil {
		return nil, err
	}
	x.kind = newKind(x.TypeMeta)
	x.known = x.kind != nil && json.Unmarshal(text, x.kind) == nil
	if !x.known {
		x.malformed = x.kind != nil
		x.kind = &unknownOwner{}
		json.Unmarshal(text, x.kind) //nolint:errcheck // fields of another type are left out
	}
	if x.malformed || x.SuspendField() != nil {
		x.suspend = *cmp.Or(suspendIn(text), new(false))
		x.lastApplied = suspendIn([]byte(x.Metadata.Annotations[corev1.LastAppliedConfigAnnotation]))
		x.managers = managersOf(x.Metadata.ManagedFields)
	}
	if j, isJob := x.kind.(*job); isJob && (x.HasEnded() || j.Spec.Template != nil && !(Role{Template: j.Spec.Template}).usesGPUs()) {
		j.Spec.Template = nil
	}
	x.Metadata.ManagedFields = nil
	delete(x.Metadata.Annotations, corev1.LastAppliedConfigAnnotation)
	return x, nil
}

// FromUnstructured is Decode for an object that the API server has listed, whose metadata is valid.
func FromUnstructured(u *unstructured.Unstructured) *Object {
	text, _ := u.MarshalJSON() // It came from JSON.
	x, _ := Decode(text)
	return cmp.Or(x, &Object{kind: &unknownOwner{}})
}

// IsDeleted reports whether the object is gone, or is being deleted.
func (o *Object) IsDeleted() bool { return o.gone || o.Metadata.DeletionTimestamp != nil }

// IsMalformed reports whether it is of a known kind, but does not have that kind's schema.
func (o *Object) IsMalformed() bool { return o.malformed }

// Reference names it as the object of an event.
func (o *Object) Reference() corev1.ObjectReference {
	m := &o.Metadata
	return corev1.ObjectReference{APIVersion: o.APIVersion, Kind: o.Kind, Namespace: m.Namespace, Name: m.Name, UID: m.UID}
}

// State says whether the object still creates pods. One that is queued or preempted counts as active, because
// gpupool will resume it.
func (o *Object) State() State {
	_, stopped := o.Metadata.Annotations[AnnotationStopped] // Kubeflow sets it to stop a notebook.
	switch s := o.kind.State(); {
	case o.IsDeleted():
		return Failed
	case stopped:
		return Suspended
	case s == Suspended && (o.JobState() == JobQueued || o.JobState() == JobPreempted):
		return Active
	default:
		return s
	}
}

// WorkloadOf returns a pod's workload by following its controller references upwards. Cache entries older than since
// are refreshed.
//
// The top owner identifies the workload, and each owner of a known kind refines the gang. For example, in the chain
// Pod, Job, JobSet, the Job yields a gang of its own pods, and the JobSet widens it to the pods of its other Jobs.
func (o *Owners) WorkloadOf(ctx context.Context, p *corev1.Pod, since time.Time) (Workload, error) {
	w := Workload{Name: "Pod/" + p.Name, UID: p.UID, Gang: singlePodGang()}
	var top, gangOwner *Object // gangOwner is the highest owner that has set w.Gang.
	ref := metav1.GetControllerOf(p)
	mayWaitSuspended := true
	for depth := 0; ref != nil && depth < maxDepth; depth++ {
		owner, err := o.object(ctx, p.Namespace, ref, since)
		if err != nil {
			return w, err
		}
		if depth == 0 {
			w.noteController(owner, ref)
		}
		// An owner of unknown kind defines the gang only if it controls the pod directly.
		isReadableController := depth == 0 && !owner.forbidden && !owner.gone
		if owner.known || isReadableController {
			w.Gang, gangOwner = owner.kind.Gang(p, w.Gang), owner
		}
		w.inJob = w.inJob || isJob(owner.kind)
		w.Name = ref.Kind + "/" + ref.Name
		if owner.malformed {
			w.Malformed = w.Name
		}
		if ref.Kind != "CronJob" { // Each Job of a CronJob is a separate workload, and takes only the CronJob's name.
			w.Path = owner.path
			w.UID = ref.UID
			w.State = owner.State()
			top = owner
			mayWaitSuspended = w.noteWaiting(owner.kind, p) && mayWaitSuspended
			w.Ref = corev1.ObjectReference{APIVersion: ref.APIVersion, Kind: ref.Kind, Namespace: p.Namespace, Name: ref.Name, UID: ref.UID}
		}
		ref = metav1.GetControllerOfNoCopy(&owner.Metadata)
	}

	if gangOwner != nil && gangOwner != top {
		// The top owner is of an unknown kind. It may have several children like gangOwner, so prefix Unit, which names
		// the part of the workload that a gang belongs to, with the child's name. Clearing MaybeIndependent means that
		// the child's pods are taken to need each other, even if it is a plain Job.
		w.Gang.Unit = gangOwner.Metadata.Name + w.Gang.Unit
		w.Gang.MaybeIndependent = false
	}
	w.Top = top
	w.Gang = w.Gang.withDeclaredSize(p)
	w.MayWaitSuspended = mayWaitSuspended && top != nil && top.SuspendField() != nil

	// The workload cannot run without an essential gang, so preempting that gang suspends the top owner. A child is
	// never suspended, because the top owner would undo that.
	if w.Gang.Essential && top != nil {
		w.SuspendField = top.kind.SuspendField()
	}
	return w, nil
}

// noteController sets the fields that depend only on the pod's direct controller, x.
func (w *Workload) noteController(x *Object, ref *metav1.OwnerReference) {
	if x.forbidden {
		w.UnreadableOwner = ref.Kind + "/" + ref.Name
	}
	switch k := x.kind.(type) {
	case *job:
		w.IgnoresDisruptions = k.ignoresDisruptions()
		w.Reruns = w.IgnoresDisruptions || k.Spec.PodFailurePolicy == nil
		if !w.Reruns {
			w.OwnFailurePolicy = k.Spec.PodFailurePolicy
		}
		w.CountsDeletions = k.Spec.PodReplacementPolicy != batchv1.Failed
		w.Replaceable = w.IgnoresDisruptions
		w.DeadlineSeconds = k.Spec.ActiveDeadlineSeconds
	case *replicaSet:
		w.Replaceable = true
	}
}

// Read returns the top owner of a workload as it is now.
func (o *Owners) Read(ctx context.Context, w Workload) (*Object, error) {
	_, rest, _ := strings.Cut(w.Path, "/namespaces/")
	namespace, _, _ := strings.Cut(rest, "/")
	return o.read(ctx, namespace, w.Path, w.UID)
}

func (o *Owners) cached(namespace string, uid types.UID) *Object {
	o.mu.Lock()
	defer o.mu.Unlock()
	return o.objects[namespace+"/"+string(uid)]
}

// object returns the owner that ref names, from the cache unless it was last read before since.
func (o *Owners) object(ctx context.Context, namespace string, ref *metav1.OwnerReference, since time.Time) (*Object, error) {
	if x := o.cached(namespace, ref.UID); x != nil && !x.readAt.Before(since) {
		return x, nil
	}
	resource, err := o.resource(ctx, ref.APIVersion, ref.Kind)
	if apierrors.IsNotFound(err) { // The cluster does not serve that version.
		return &Object{kind: &unknownOwner{}, forbidden: true}, nil
	}
	if err != nil {
		return nil, err
	}
	apiPath := groupPath(ref.APIVersion) + "/namespaces/" + namespace + "/" + resource + "/" + ref.Name
	if path.Clean(apiPath) != apiPath {
		return nil, apierrors.NewBadRequest(fmt.Sprintf("%s %s is not a valid owner of a pod", ref.Kind, ref.Name))
	}
	x, err := o.read(ctx, namespace, apiPath, ref.UID)
	if err != nil {
		return nil, fmt.Errorf("cannot read %s %s, the owner of a pod: %w", ref.Kind, ref.Name, err)
	}
	return x, nil
}

// read fetches and caches an owner. A deleted one keeps its cached fields, so that its pods can still be traced to
// the owners above it.
func (o *Owners) read(ctx context.Context, namespace, apiPath string, uid types.UID) (*Object, error) {
	began := time.Now()
	text, err := o.get(ctx, apiPath)
	if apierrors.IsForbidden(err) {
		// An API server that has just started denies everything until RBAC is loaded. gpupool is always allowed to list
		// nodes, so trust the denial only if it repeats after that has worked.
		if _, err := o.get(ctx, "/api/v1/nodes?limit=1"); err != nil {
			return nil, err
		}
		text, err = o.get(ctx, apiPath)
	}
	var x *Object
	if err == nil {
		x, err = Decode(text)
	}
	switch {
	case apierrors.IsForbidden(err):
		x = &Object{kind: &unknownOwner{}, forbidden: true}
	case apierrors.IsNotFound(err), err == nil && x.Metadata.UID != uid:
		// The owner was deleted or replaced. Mark a copy, because other goroutines may be reading the cached object.
		x = new(*cmp.Or(o.cached(namespace, uid), &Object{kind: &unknownOwner{}}))
		x.gone = true
	case err != nil:
		return nil, err
	}
	x.path, x.readAt = apiPath, began
	o.mu.Lock()
	defer o.mu.Unlock()
	o.store(namespace, uid, x)
	return x, nil
}

// NoteNew caches a job that a watch has just reported, which spares its first pod a read. It never replaces what was read.
func (o *Owners) NoteNew(job *Object, apiPath string) {
	x, m := *job, &job.Metadata
	x.path, x.readAt = apiPath, time.Now()
	o.mu.Lock()
	defer o.mu.Unlock()
	if m.Generation == 1 && !job.HasEnded() && o.objects[m.Namespace+"/"+string(m.UID)] == nil {
		o.store(m.Namespace, m.UID, &x)
	}
}

// store is called with the lock held.
func (o *Owners) store(namespace string, uid types.UID, x *Object) {
	if len(o.objects) > maxCached {
		clear(o.objects)
	}
	o.objects[namespace+"/"+string(uid)] = x
}

func groupPath(version string) string {
	if strings.Contains(version, "/") {
		return "/apis/" + version
	}
	return "/api/" + version
}

// resource returns the plural name of a kind in API paths.
func (o *Owners) resource(ctx context.Context, version, kind string) (string, error) {
	o.mu.Lock()
	name := o.resources[version+"/"+kind]
	o.mu.Unlock()
	if name != "" {
		return name, nil
	}
	var all metav1.APIResourceList
	text, err := o.get(ctx, groupPath(version))
	if err == nil {
		err = json.Unmarshal(text, &all)
	}
	if err != nil {
		return "", fmt.Errorf("cannot list the kinds of %s, to which a pod's owner belongs: %w", version, err)
	}
	o.mu.Lock()
	defer o.mu.Unlock()
	for _, r := range all.APIResources {
		if !strings.Contains(r.Name, "/") { // Skip subresources, such as jobs/status.
			o.resources[version+"/"+r.Kind] = r.Name
		}
	}
	return cmp.Or(o.resources[version+"/"+kind], strings.ToLower(kind)+"s"), nil
}
