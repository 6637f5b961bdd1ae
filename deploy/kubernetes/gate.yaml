# Adds a scheduling gate to new GPU pods in namespaces labelled gpupool.dev/managed=true. The API
# server evaluates the matchConditions itself, so other pods never depend on gpupool. It cannot read
# a DRA claim, so a pod that has one counts as a GPU pod until gpupool has read it.
#
# The server fills in caBundle. Webhooks run in the order of their names, and this one must see GPUs
# that other webhooks add.
apiVersion: admissionregistration.k8s.io/v1
kind: MutatingWebhookConfiguration
metadata: {name: zz-gpupool}
webhooks:
- name: pods.gpupool.dev
  failurePolicy: Fail # Otherwise pods would bypass their quota while gpupool is down.
  admissionReviewVersions: [v1]
  sideEffects: None
  reinvocationPolicy: IfNeeded
  clientConfig: {service: {namespace: gpupool, name: gpupool, path: /mutate, port: 443}}
  namespaceSelector: {matchLabels: {gpupool.dev/managed: "true"}}
  rules: [{apiGroups: [""], apiVersions: [v1], operations: [CREATE], resources: [pods]}]
  matchConditions:
  # Kubelets only report pods that already run. Any other pod that sets nodeName is gated, and the
  # API server then rejects it.
  - name: not-gated
    expression: "!('system:nodes' in request.userInfo.groups) && !object.spec.?schedulingGates.orValue([]).exists(g, g.name == 'gpupool.dev/placement')"
  - name: asks-for-gpus
    expression: >-
      (object.spec.containers + object.spec.?initContainers.orValue([])).exists(c, c.?resources.?limits.orValue({}).exists(r,
      (r in ['nvidia.com/gpu', 'nvidia.com/gpu.shared'] || r.startsWith('nvidia.com/mig-')) && string(c.resources.limits[r]) != '0')) ||
      object.spec.?resourceClaims.orValue([]).size() > 0
# A preemption does not count as a failure of the Job.
- name: jobs.gpupool.dev
  failurePolicy: Ignore # The Job's pods are gated in any case.
  admissionReviewVersions: [v1]
  sideEffects: None
  reinvocationPolicy: IfNeeded
  clientConfig: {service: {namespace: gpupool, name: gpupool, path: /mutate, port: 443}}
  namespaceSelector: {matchLabels: {gpupool.dev/managed: "true"}}
  rules: [{apiGroups: [batch], apiVersions: [v1], operations: [CREATE], resources: [jobs]}]
  matchConditions:
  - name: has-no-failure-policy
    expression: "object.spec.template.spec.restartPolicy == 'Never' && !has(object.spec.podFailurePolicy)"
  - name: asks-for-gpus
    expression: >-
      (object.spec.template.spec.containers + object.spec.template.spec.?initContainers.orValue([])).exists(c, c.?resources.?limits.orValue({}).exists(r,
      (r in ['nvidia.com/gpu', 'nvidia.com/gpu.shared'] || r.startsWith('nvidia.com/mig-')) && string(c.resources.limits[r]) != '0')) ||
      object.spec.template.spec.?resourceClaims.orValue([]).size() > 0
# A model worker that is being evicted comes under the PodDisruptionBudget gpupool-workers.
# A server leaves a drained node after the Jobs' pods there, which need the next webhook.
- name: evictions.gpupool.dev
  failurePolicy: Ignore # Without a server no model answers, and a drain must not fail.
  admissionReviewVersions: [v1]
  sideEffects: NoneOnDryRun
  clientConfig: {service: {namespace: gpupool, name: gpupool, path: /mutate, port: 443}}
  namespaceSelector: {matchLabels: {kubernetes.io/metadata.name: gpupool}}
  rules: [{apiGroups: [""], apiVersions: [v1], operations: [CREATE], resources: [pods/eviction]}]
# A Job's interrupted pod loses its finalizer as it ends, so the Job runs it again and counts nothing.
- name: unfinished.gpupool.dev
  failurePolicy: Fail # Otherwise unfinished work would count as done. The kubelet tries again.
  admissionReviewVersions: [v1]
  sideEffects: None
  timeoutSeconds: 5 # A kubelet reports its pods one after another.
  clientConfig: {service: {namespace: gpupool, name: gpupool, path: /mutate, port: 443}}
  namespaceSelector: {matchLabels: {gpupool.dev/managed: "true"}}
  objectSelector: {matchLabels: {gpupool.dev/rerun: "true"}}
  rules: [{apiGroups: [""], apiVersions: [v1], operations: [UPDATE], resources: [pods/status]}]
  matchConditions:
  - name: deleted-before-it-ended
    expression: >-
      has(oldObject.metadata.deletionTimestamp) && !(oldObject.status.?phase.orValue('') in ['Succeeded', 'Failed']) &&
      'batch.kubernetes.io/job-tracking' in object.metadata.?finalizers.orValue([])
  - name: exits-with-zero
    expression: "object.status.?phase.orValue('') == 'Succeeded'"
  # The server's own pod may be waiting for this one's CPU or memory. kube-scheduler does not say
  # for whom it preempts, so all its victims are left to the next webhook.
  - name: not-preempted-by-kube-scheduler
    expression: "!object.status.?conditions.orValue([]).exists(c, c.type == 'DisruptionTarget' && c.status == 'True' && c.?reason.orValue('') == 'PreemptionByScheduler')"
- name: disrupted.gpupool.dev
  failurePolicy: Ignore # The Job then counts the pod. The server warns of a success when it is back.
  admissionReviewVersions: [v1]
  sideEffects: None
  timeoutSeconds: 5 # A kubelet reports its pods one after another.
  clientConfig: {service: {namespace: gpupool, name: gpupool, path: /mutate, port: 443}}
  namespaceSelector: {matchLabels: {gpupool.dev/managed: "true"}}
  objectSelector: {matchLabels: {gpupool.dev/rerun: "true"}}
  rules: [{apiGroups: [""], apiVersions: [v1], operations: [UPDATE], resources: [pods/status]}]
  matchConditions:
  - name: deleted-before-it-ended
    expression: >-
      has(oldObject.metadata.deletionTimestamp) && !(oldObject.status.?phase.orValue('') in ['Succeeded', 'Failed']) &&
      'batch.kubernetes.io/job-tracking' in object.metadata.?finalizers.orValue([])
  # Conditions merge by name. Under another name, kubectl apply could leave 0.10.0's beside this one.
  - name: fails-by-disruption
    expression: "object.status.?phase.orValue('') in ['Succeeded', 'Failed'] && object.status.?conditions.orValue([]).exists(c, c.type == 'DisruptionTarget' && c.status == 'True')"
---
# Only gpupool and cluster admins may remove the scheduling gate.
apiVersion: admissionregistration.k8s.io/v1
kind: ValidatingAdmissionPolicy
metadata: {name: gpupool}
spec:
  failurePolicy: Fail
  matchConstraints:
    resourceRules: [{apiGroups: [""], apiVersions: [v1], operations: [UPDATE], resources: [pods]}]
  matchConditions:
  # The API server converts the pod anew for each stage of a policy, so gpupool's own writes must not match.
  - name: not-allowed
    expression: "!(request.userInfo.username == 'system:serviceaccount:gpupool:gpupool' || 'system:masters' in request.userInfo.groups)"
  - name: lifts-the-gate
    expression: >-
      oldObject.spec.?schedulingGates.orValue([]).exists(g, g.name == 'gpupool.dev/placement') &&
      !object.spec.?schedulingGates.orValue([]).exists(g, g.name == 'gpupool.dev/placement')
  validations:
  - expression: "false"
    message: "pods that ask for GPUs are placed by gpupool: kubectl describe pod says what this one waits for"
---
apiVersion: admissionregistration.k8s.io/v1
kind: ValidatingAdmissionPolicyBinding
metadata: {name: gpupool}
spec: {policyName: gpupool, validationActions: [Deny]}
---
# Only gpupool may mark a pod, in any namespace, as one of its tasks. Otherwise a pod could claim
# the GPUs of another task.
apiVersion: admissionregistration.k8s.io/v1
kind: ValidatingAdmissionPolicy
metadata: {name: gpupool-tasks}
spec:
  failurePolicy: Ignore
  matchConstraints:
    resourceRules: [{apiGroups: [""], apiVersions: [v1], operations: [CREATE, UPDATE], resources: [pods]}]
  matchConditions:
  - name: not-allowed
    expression: "!(request.userInfo.username == 'system:serviceaccount:gpupool:gpupool' || 'system:masters' in request.userInfo.groups)"
  - name: says-so
    expression: >-
      ['program', 'adopted', 'numbers'].exists(k, object.metadata.?annotations['gpupool.dev/' + k].orValue('') !=
      (oldObject == null ? '' : oldObject.metadata.?annotations['gpupool.dev/' + k].orValue(''))) ||
      object.metadata.?labels['gpupool.dev/over'].orValue('') != (oldObject == null ? '' : oldObject.metadata.?labels['gpupool.dev/over'].orValue(''))
  validations:
  - expression: "false"
    message: "only gpupool sets the annotations gpupool.dev/program, adopted and numbers, and the label gpupool.dev/over: leave them as they are"
---
apiVersion: admissionregistration.k8s.io/v1
kind: ValidatingAdmissionPolicyBinding
metadata: {name: gpupool-tasks}
spec: {policyName: gpupool-tasks, validationActions: [Deny]}
---
# A job has one state, and these webhooks derive its suspend field from that (docs/adr/026-suspending-queued-jobs.md).
# They have a configuration of their own, so that a server of an earlier release is never asked.
apiVersion: admissionregistration.k8s.io/v1
kind: MutatingWebhookConfiguration
metadata: {name: gpupool-jobs}
webhooks:
# A Job that waiting would harm is created suspended.
- name: hold.gpupool.dev
  failurePolicy: Ignore # The server finds it when it is back.
  reinvocationPolicy: IfNeeded
  admissionReviewVersions: [v1]
  sideEffects: None
  timeoutSeconds: 5
  clientConfig: {service: {namespace: gpupool, name: gpupool, path: /jobs, port: 443}}
  namespaceSelector: {matchLabels: {gpupool.dev/managed: "true"}}
  rules:
  - {apiGroups: [batch], apiVersions: [v1], operations: [CREATE], resources: [jobs]}
  - {apiGroups: [jobset.x-k8s.io], apiVersions: ["*"], operations: [CREATE], resources: [jobsets]}
  - {apiGroups: [trainer.kubeflow.org], apiVersions: ["*"], operations: [CREATE], resources: [trainjobs]}
  - {apiGroups: [kubeflow.org], apiVersions: ["*"], operations: [CREATE], resources: [pytorchjobs, tfjobs, xgboostjobs, paddlejobs, jaxjobs, mpijobs]}
  - {apiGroups: [ray.io], apiVersions: ["*"], operations: [CREATE], resources: [rayjobs, rayclusters]}
  matchConditions:
  - name: no-operator-controls-it
    expression: >-
      !has(object.metadata.deletionTimestamp) && !('gpupool.dev/visitor' in object.metadata.?labels.orValue({})) &&
      !object.metadata.?ownerReferences.orValue([]).exists(r, r.?controller.orValue(false) && r.kind != 'CronJob')
  - name: asks-for-gpus-or-is-suspended
    expression: >-
      object.?spec.?suspend.orValue(object.?spec.?runPolicy.?suspend.orValue(false)) ||
      'gpupool.dev/paused' in object.metadata.?annotations.orValue({}) || object.kind == 'Job' && (
      (object.spec.template.spec.containers + object.spec.template.spec.?initContainers.orValue([])).exists(c, c.?resources.?limits.orValue({}).exists(r,
      (r in ['nvidia.com/gpu', 'nvidia.com/gpu.shared'] || r.startsWith('nvidia.com/mig-')) && string(c.resources.limits[r]) != '0')) ||
      object.spec.template.spec.?resourceClaims.orValue([]).size() > 0)
# A sync neither releases a queued job, nor stops one that was written for Kueue.
- name: state.gpupool.dev
  failurePolicy: Ignore # The next webhook refuses the writes that would do harm.
  admissionReviewVersions: [v1]
  sideEffects: None
  timeoutSeconds: 5
  clientConfig: {service: {namespace: gpupool, name: gpupool, path: /jobs, port: 443}}
  namespaceSelector: {matchLabels: {gpupool.dev/managed: "true"}}
  rules:
  - {apiGroups: [batch], apiVersions: [v1], operations: [UPDATE], resources: [jobs]}
  - {apiGroups: [jobset.x-k8s.io], apiVersions: ["*"], operations: [UPDATE], resources: [jobsets]}
  - {apiGroups: [trainer.kubeflow.org], apiVersions: ["*"], operations: [UPDATE], resources: [trainjobs]}
  - {apiGroups: [kubeflow.org], apiVersions: ["*"], operations: [UPDATE], resources: [pytorchjobs, tfjobs, xgboostjobs, paddlejobs, jaxjobs, mpijobs]}
  - {apiGroups: [ray.io], apiVersions: ["*"], operations: [UPDATE], resources: [rayjobs, rayclusters]}
  matchConditions:
  - name: no-operator-controls-it
    expression: >-
      !has(object.metadata.deletionTimestamp) && !('gpupool.dev/visitor' in object.metadata.?labels.orValue({})) &&
      !object.metadata.?ownerReferences.orValue([]).exists(r, r.?controller.orValue(false) && r.kind != 'CronJob')
  - name: bears-on-its-state
    expression: >-
      object.?spec.?suspend.orValue(object.?spec.?runPolicy.?suspend.orValue(false)) !=
      oldObject.?spec.?suspend.orValue(oldObject.?spec.?runPolicy.?suspend.orValue(false)) ||
      request.?options.?fieldManager.orValue('') == 'gpupool' ||
      [object, oldObject].exists(o, ['suspended', 'pausing', 'paused'].exists(k, ('gpupool.dev/' + k) in o.metadata.?annotations.orValue({})))
# This matches only if the last webhook was not reached, because that undoes both kinds of write.
- name: sync-while-down.gpupool.dev
  failurePolicy: Fail
  admissionReviewVersions: [v1]
  sideEffects: None
  timeoutSeconds: 5
  clientConfig: {service: {namespace: gpupool, name: gpupool, path: /jobs, port: 443}}
  namespaceSelector: {matchLabels: {gpupool.dev/managed: "true"}}
  rules:
  - {apiGroups: [batch], apiVersions: [v1], operations: [UPDATE], resources: [jobs]}
  - {apiGroups: [jobset.x-k8s.io], apiVersions: ["*"], operations: [UPDATE], resources: [jobsets]}
  - {apiGroups: [trainer.kubeflow.org], apiVersions: ["*"], operations: [UPDATE], resources: [trainjobs]}
  - {apiGroups: [kubeflow.org], apiVersions: ["*"], operations: [UPDATE], resources: [pytorchjobs, tfjobs, xgboostjobs, paddlejobs, jaxjobs, mpijobs]}
  - {apiGroups: [ray.io], apiVersions: ["*"], operations: [UPDATE], resources: [rayjobs, rayclusters]}
  matchConditions:
  - name: no-operator-controls-it
    expression: >-
      !has(object.metadata.deletionTimestamp) && !('gpupool.dev/visitor' in object.metadata.?labels.orValue({})) &&
      !object.metadata.?ownerReferences.orValue([]).exists(r, r.?controller.orValue(false) && r.kind != 'CronJob')
  - name: changes-suspend
    expression: >-
      object.?spec.?suspend.orValue(object.?spec.?runPolicy.?suspend.orValue(false)) !=
      oldObject.?spec.?suspend.orValue(oldObject.?spec.?runPolicy.?suspend.orValue(false))
  # The second half is restatesKueueManifest in internal/site/kubernetes/workload/managers.go.
  - name: releases-a-queued-job-or-stops-one-for-kueue
    expression: >-
      oldObject.?spec.?suspend.orValue(oldObject.?spec.?runPolicy.?suspend.orValue(false)) ?
      ['suspended', 'pausing'].exists(k, [object, oldObject].all(o, ('gpupool.dev/' + k) in o.metadata.?annotations.orValue({}))) :
      'kueue.x-k8s.io/queue-name' in object.metadata.?labels.orValue({}) &&
      object.metadata.?annotations['gpupool.dev/paused'].orValue('') in ['', 'false'] &&
      object.metadata.?managedFields.orValue([]).exists(m,
      (m.?fieldsV1['f:spec']['f:suspend'].hasValue() || m.?fieldsV1['f:spec']['f:runPolicy']['f:suspend'].hasValue()) &&
      object.metadata.managedFields.exists(n, n.?manager == m.?manager && (n.?manager.orValue('') == 'kubectl-replace' ||
      n.?operation.orValue('') == 'Apply' && n.?fieldsV1['f:metadata']['f:labels']['f:kueue.x-k8s.io/queue-name'].hasValue() ||
      n.?fieldsV1['f:metadata']['f:annotations']['f:kubectl.kubernetes.io/last-applied-configuration'].hasValue() ||
      n.?fieldsV1['f:metadata']['f:annotations']['f:meta.helm.sh/release-name'].hasValue())))
---
# The server learns from a dry run what admission makes of a held Job's pods. This policy confines its right to create pods
# outside its own namespace to such dry runs. Without the ClusterRoleBinding below, it goes by the Job's template.
apiVersion: admissionregistration.k8s.io/v1
kind: ValidatingAdmissionPolicy
metadata: {name: gpupool-probe}
spec:
  failurePolicy: Fail
  matchConstraints:
    resourceRules: [{apiGroups: [""], apiVersions: [v1], operations: [CREATE], resources: [pods]}]
  matchConditions:
  - name: by-gpupool-elsewhere
    expression: "request.userInfo.username == 'system:serviceaccount:gpupool:gpupool' && request.namespace != 'gpupool'"
  - name: for-real
    expression: "!request.dryRun"
  validations:
  # With kubernetes.namespace, an admin has given it the Role of rights.yaml in another namespace.
  - expression: "authorizer.group('').resource('pods').namespace(request.namespace).check('delete').allowed()"
    message: "outside its namespace, gpupool may only try a pod in a dry run"
---
apiVersion: admissionregistration.k8s.io/v1
kind: ValidatingAdmissionPolicyBinding
metadata: {name: gpupool-probe}
spec: {policyName: gpupool-probe, validationActions: [Deny]}
---
# This denies the dry run before a full ResourceQuota can, and quotes the pod in its message.
apiVersion: admissionregistration.k8s.io/v1
kind: ValidatingWebhookConfiguration
metadata: {name: gpupool-probe}
webhooks:
- name: probe.gpupool.dev
  failurePolicy: Ignore
  admissionReviewVersions: [v1]
  sideEffects: None
  timeoutSeconds: 5
  clientConfig: {service: {namespace: gpupool, name: gpupool, path: /probe, port: 443}}
  namespaceSelector: {matchLabels: {gpupool.dev/managed: "true"}}
  rules: [{apiGroups: [""], apiVersions: [v1], operations: [CREATE], resources: [pods]}]
  matchConditions:
  - name: is-a-probe
    expression: "request.dryRun && request.?options.?fieldManager.orValue('') == 'gpupool-probe'"
---
apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRole
metadata: {name: gpupool-probe}
rules: [{apiGroups: [""], resources: [pods], verbs: [create]}]
---
apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRoleBinding
metadata: {name: gpupool-probe}
roleRef: {apiGroup: rbac.authorization.k8s.io, kind: ClusterRole, name: gpupool-probe}
subjects: [{kind: ServiceAccount, name: gpupool, namespace: gpupool}]
