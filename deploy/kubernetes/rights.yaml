apiVersion: v1
kind: Namespace
metadata: {name: gpupool}
---
apiVersion: v1
kind: ServiceAccount
metadata: {name: gpupool, namespace: gpupool}
---
# Cluster-wide: watch nodes, pods and volumes, ungate and evict pods, and record events.
apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRole
metadata: {name: gpupool}
rules:
- {apiGroups: [""], resources: [nodes], verbs: [get, list, watch]}
- {apiGroups: [""], resources: [pods], verbs: [get, list, watch, patch]}
- {apiGroups: [""], resources: [pods/log], verbs: [get]} # Optional outside gpupool's namespace: without it, gpupool logs prints the kubectl command.
- {apiGroups: [""], resources: [persistentvolumes, persistentvolumeclaims], verbs: [list, watch]}
- {apiGroups: [""], resources: [namespaces], verbs: [list]}
- {apiGroups: [""], resources: [resourcequotas], verbs: [list, watch]}
- {apiGroups: [scheduling.k8s.io], resources: [priorityclasses], verbs: [get]}
- {apiGroups: [kueue.x-k8s.io], resources: [workloadpriorityclasses], verbs: [get]}
- {apiGroups: [policy], resources: [poddisruptionbudgets], verbs: [list]}
- {apiGroups: [storage.k8s.io], resources: [storageclasses], verbs: [list, watch]}
- {apiGroups: [""], resources: [pods/eviction, events], verbs: [create]}
- {apiGroups: [""], resources: [pods/status], verbs: [patch]} # of placeholders and those that ran in another cluster, and to name claims
- {apiGroups: [resource.k8s.io], resources: [resourceslices, resourceclaims], verbs: [list, watch]}
- {apiGroups: [resource.k8s.io], resources: [resourceclaimtemplates, deviceclasses], verbs: [get]}
# With DRA: give a pod the very devices that the pool chose.
- {apiGroups: [resource.k8s.io], resources: [resourceclaims], verbs: [get, create, update]}
- {apiGroups: [resource.k8s.io], resources: [resourceclaims/status, resourceclaims/binding], verbs: [update]}
- {apiGroups: [admissionregistration.k8s.io], resources: [mutatingadmissionpolicybindings], resourceNames: [gpupool], verbs: [get]}
# Publish the webhook's CA certificates.
- {apiGroups: [admissionregistration.k8s.io], resources: [mutatingwebhookconfigurations], resourceNames: [zz-gpupool, gpupool-jobs], verbs: [get, patch]}
- {apiGroups: [admissionregistration.k8s.io], resources: [validatingwebhookconfigurations], resourceNames: [gpupool-probe], verbs: [get, patch]}
# Read owners to find gangs. A pod of a kind that is not listed here is queued alone and never
# preempted, so list only kinds that replace an evicted pod.
- {apiGroups: [apps], resources: [deployments, replicasets, statefulsets, daemonsets], verbs: [get]}
- {apiGroups: [ray.io, kubeflow.org, leaderworkerset.x-k8s.io], resources: ["*"], verbs: [get]}
# Suspend and resume whole jobs, on preemption and in the queue.
- {apiGroups: [batch], resources: [jobs], verbs: [get, list, watch, patch]}
- {apiGroups: [batch], resources: [jobs/status], verbs: [patch]}
- {apiGroups: [jobset.x-k8s.io], resources: [jobsets], verbs: [get, list, watch, patch]}
- {apiGroups: [trainer.kubeflow.org], resources: [trainjobs], verbs: [get, list, watch, patch]}
- {apiGroups: [kubeflow.org], resources: [pytorchjobs, tfjobs, xgboostjobs, paddlejobs, jaxjobs, mpijobs], verbs: [get, list, watch, patch]}
- {apiGroups: [ray.io], resources: [rayjobs, rayclusters], verbs: [get, list, watch, patch]}
- {apiGroups: [kubeflow.org], resources: [notebooks], verbs: [get, patch]}
---
apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRoleBinding
metadata: {name: gpupool}
roleRef: {apiGroup: rbac.authorization.k8s.io, kind: ClusterRole, name: gpupool}
subjects: [{kind: ServiceAccount, name: gpupool, namespace: gpupool}]
---
# In gpupool's namespace: run tasks' pods, attach to them, and list MIG instances for the gate.
apiVersion: rbac.authorization.k8s.io/v1
kind: Role
metadata: {name: gpupool, namespace: gpupool}
rules:
- {apiGroups: [""], resources: [pods], verbs: [create, delete]}
- {apiGroups: [""], resources: [events], verbs: [list]} # They say why a volume cannot be mounted.
- {apiGroups: [""], resources: [limitranges], verbs: [list]} # Model workers are sized to fit them.
- {apiGroups: [""], resources: [serviceaccounts], resourceNames: [gpupool], verbs: [get, list, watch, patch]}
# Keep the webhook's CA, and hand tasks their secrets. RBAC cannot restrict create to a name.
- {apiGroups: [""], resources: [secrets], verbs: [create]}
- {apiGroups: [""], resources: [secrets], resourceNames: [gpupool-webhook], verbs: [get, update]}
- {apiGroups: [""], resources: [pods/exec, pods/attach, pods/portforward], verbs: [get, create]}
---
apiVersion: rbac.authorization.k8s.io/v1
kind: RoleBinding
metadata: {name: gpupool, namespace: gpupool}
roleRef: {apiGroup: rbac.authorization.k8s.io, kind: Role, name: gpupool}
subjects: [{kind: ServiceAccount, name: gpupool, namespace: gpupool}]
---
# A drain waits for a model worker, which ends once its models have moved. The server sets this
# label only then, so that autoscalers can choose a worker's node. maxUnavailable: 0 would
# need a controller with a replica count.
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata: {name: gpupool-workers, namespace: gpupool}
spec: {minAvailable: 1000000, unhealthyPodEvictionPolicy: AlwaysAllow, selector: {matchLabels: {gpupool.dev/held: "true"}}}
---
# kube-scheduler must not evict a model to make room for another pod. Quotas decide who gets GPUs.
apiVersion: scheduling.k8s.io/v1
kind: PriorityClass
metadata: {name: gpupool-worker}
value: 100000000
preemptionPolicy: Never
