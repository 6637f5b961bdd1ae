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
