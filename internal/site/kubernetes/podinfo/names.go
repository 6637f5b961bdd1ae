// Package podinfo has helpers for a pod's requests and status, and defines the labels and annotations of gpupool
// and its users. Its functions keep no state and call no API server.
package podinfo

import (
	corev1 "k8s.io/api/core/v1"

	"github.com/gpupool/gpupool/internal/core/work"
)

// Annotations that users set on GPU pods.
const (
	AnnotationGPUs        = "gpupool.dev/gpus" // less than a whole GPU, such as "1/7" or "20GiB"
	AnnotationPool        = "gpupool.dev/pool"
	AnnotationPriority    = "gpupool.dev/priority" // high, normal or low
	AnnotationClass       = "gpupool.dev/class"    // training, inference or interactive
	AnnotationOnIdle      = "gpupool.dev/on-idle"  // keep, yield or stop
	AnnotationPreemptible = "gpupool.dev/yields"   // "false": the pod is never preempted, and so never borrows quota
	AnnotationRequeue     = work.RequeueAnnotation // "true": the pod may borrow idle GPUs that are kept for others
)

// Labels and annotations that gpupool sets.
const (
	LabelManaged         = "gpupool.dev/managed"  // also the key of the taint that reserves nodes for gpupool
	LabelWorker          = "gpupool.dev/worker"   // a model worker
	LabelDelayed         = "gpupool.dev/delayed"  // a Job whose podReplacementPolicy gpupool has changed, and must restore
	LabelRerun           = "gpupool.dev/rerun"    // a Job's pod that runs again if it is interrupted; gate.yaml selects it
	LabelPrepares        = "gpupool.dev/prepares" // the pod prepares a model's files; its value is the installation
	LabelEnded           = "gpupool.dev/over"     // the pod's exit is recorded, and it is kept only for its logs
	AnnotationMemberID   = "gpupool.dev/program"  // the task member that the pod runs: INSTALLATION/TASK.EPOCH.MEMBER
	AnnotationGPUNumbers = "gpupool.dev/numbers"  // on a pod that is pinned to a node: gpupool's node-local numbers of its GPUs
	AnnotationAdopted    = "gpupool.dev/adopted"  // on a pod that another controller created: its task's work.Spec.AdoptedWorkload
	AnnotationSharedHome = "gpupool.dev/home"     // the pod runs in its node's file system (kubernetes.shared_home)
	AnnotationSecrets    = "gpupool.dev/secrets"  //nolint:gosec // This is no credential. It marks a pod that reads variables from a Secret with the pod's name.
)

// The marks of a model worker that someone wants to evict.
const (
	LabelHeld        = "gpupool.dev/held"    // the PodDisruptionBudget gpupool-workers selects it
	AnnotationHeldAt = "gpupool.dev/held-at" // when its eviction was last tried, in RFC 3339
)

// LabelKueueGroup names the group of plain pods that a pod starts with.
const LabelKueueGroup = "kueue.x-k8s.io/pod-group-name"

// LabelProduct is where GPU feature discovery names a node's GPUs.
const LabelProduct = "nvidia.com/gpu.product"

// The DeviceClasses of NVIDIA's DRA driver.
const (
	ClassGPU = "gpu.nvidia.com" // NVIDIA's DRA driver, and its DeviceClass of whole GPUs
	ClassMIG = "mig.nvidia.com"
)

// Gate is the scheduling gate that holds pods until they are placed.
const Gate = "gpupool.dev/placement"

// ResourceGPU is the resource of NVIDIA's device plugin. The plugin chooses which GPUs a pod gets,
// so gpupool knows them by number and not by UUID.
const ResourceGPU corev1.ResourceName = "nvidia.com/gpu"

// gpupool uses a cluster's static MIG layout as it is. The device plugin has two MIG strategies.
// With "mixed", each profile is a resource. With "single", an instance is called nvidia.com/gpu
// too, and only the node's product label names its profile.

// ResourceMIG is the prefix of MIG resources, as in nvidia.com/mig-1g.10gb.
const ResourceMIG = "nvidia.com/mig-"

// ResourceSharedGPU is a time-sliced replica where the device plugin has renameByDefault. Pods that request it, or
// a MIG resource with the same suffix, are admitted by quota alone.
const ResourceSharedGPU = ResourceGPU + ".shared"

// ContainerName names the container of a task's command in gpupool's own pods.
const ContainerName = "task"

// Placeholder pods make a cluster autoscaler add nodes.
const (
	LabelPlaceholder     = "gpupool.dev/room" // its value is the installation
	PlaceholderPrefix    = "gpupool-room-"    // followed by the UID of the queued pod
	PlaceholderImage     = "registry.k8s.io/pause:3.10"
	PlaceholderScheduler = "gpupool-room" // No such scheduler exists, so they are never bound.
)
