# For Kubernetes 1.36 and later, in addition to gate.yaml. The API server itself makes the changes
# that the webhook would make to pods, and does not call it for them. GPU pods can then be created
# while gpupool is down. internal/site/kubernetes/webhook/mutate.go must make the same changes.
apiVersion: admissionregistration.k8s.io/v1
kind: MutatingAdmissionPolicy
metadata: {name: gpupool}
spec:
  failurePolicy: Fail
  reinvocationPolicy: IfNeeded
  matchConstraints:
    resourceRules: [{apiGroups: [""], apiVersions: [v1], operations: [CREATE], resources: [pods]}]
  matchConditions:
  - name: asks-for-gpus
    expression: >-
      (object.spec.containers + object.spec.?initContainers.orValue([])).exists(c, c.?resources.?limits.orValue({}).exists(r,
      (r in ['nvidia.com/gpu', 'nvidia.com/gpu.shared'] || r.startsWith('nvidia.com/mig-')) && string(c.resources.limits[r]) != '0')) ||
      object.spec.?resourceClaims.orValue([]).size() > 0
  - name: not-gated
    expression: "!('system:nodes' in request.userInfo.groups) && !object.spec.?schedulingGates.orValue([]).exists(g, g.name == 'gpupool.dev/placement')"
  mutations:
  - patchType: JSONPatch
    jsonPatch:
      expression: >-
        (object.metadata.?annotations['gpupool.dev/adopted'].orValue('') == '' ? [] : [JSONPatch{op: "add", path: "/spec/nodeName", value: ""}] +
          ['program', 'adopted', 'numbers'].filter(k, ('gpupool.dev/' + k) in object.metadata.annotations).map(k,
            JSONPatch{op: "remove", path: '/metadata/annotations/gpupool.dev~1' + k})) +
        (has(object.metadata.labels) ? [] : [JSONPatch{op: "add", path: "/metadata/labels", value: {}}]) +
        (has(object.spec.schedulingGates) ? [] : [JSONPatch{op: "add", path: "/spec/schedulingGates", value: []}]) +
        (has(object.spec.tolerations) ? [] : [JSONPatch{op: "add", path: "/spec/tolerations", value: []}]) +
        [JSONPatch{op: "add", path: "/metadata/labels/" + jsonpatch.escapeKey("gpupool.dev/managed"), value: "true"},
         JSONPatch{op: "add", path: "/spec/schedulingGates/-", value: Object.spec.schedulingGates{name: "gpupool.dev/placement"}},
         JSONPatch{op: "add", path: "/spec/tolerations/-", value: Object.spec.tolerations{key: "nvidia.com/gpu", operator: "Exists"}},
         JSONPatch{op: "add", path: "/spec/tolerations/-", value: Object.spec.tolerations{key: "gpupool.dev/managed", operator: "Exists"}}]
---
apiVersion: admissionregistration.k8s.io/v1
kind: MutatingAdmissionPolicyBinding
metadata: {name: gpupool}
spec:
  policyName: gpupool
  matchResources: {namespaceSelector: {matchLabels: {gpupool.dev/managed: "true"}}}
---
# A fractional request (gpupool.dev/gpus: "1/7" or "20GiB") becomes the smallest free device that
# fits. The server lists the cluster's profiles on its ServiceAccount, not in a ConfigMap, which an
# API server can stop reading (kubernetes#130887). Then limits become DRA claims where gpupool picks
# the device. Their templates never exist: the server creates the claim when it ungates the pod.
apiVersion: admissionregistration.k8s.io/v1
kind: MutatingAdmissionPolicy
metadata: {name: gpupool-slices}
spec:
  failurePolicy: Ignore
  reinvocationPolicy: IfNeeded
  paramKind: {apiVersion: v1, kind: ServiceAccount}
  matchConstraints:
    resourceRules: [{apiGroups: [""], apiVersions: [v1], operations: [CREATE], resources: [pods]}]
  matchConditions:
  - name: asks-for-less-or-claims
    expression: >-
      object.metadata.?annotations['gpupool.dev/gpus'].orValue('') != '' ||
      params.metadata.?annotations['gpupool.dev/claimed'].orValue('') != ''
  variables:
  - name: asked
    expression: "object.metadata.?annotations['gpupool.dev/gpus'].orValue('').replace(' ', '')"
  - name: milli
    expression: >-
      variables.asked.matches('^[0-9]{1,9}/[1-9][0-9]{0,8}$') ? int(variables.asked.split('/')[0]) * 1000 / int(variables.asked.split('/')[1]) :
      variables.asked.matches('^0?[.][0-9]+$') ? int(double(variables.asked) * 1000.0) : 0
  - name: memory
    expression: "variables.asked.matches('^[0-9]{1,9}([.][0-9]{1,9})?[MGT]i?B?$') ? quantity(variables.asked.replace('B', '')) : quantity('0')"
  - name: fits
    expression: >-
      params.metadata.?annotations['gpupool.dev/instances'].orValue('').split(',').map(x, x.split(' ')).filter(x, x.size() == 3).filter(x, x[0] == variables.asked ||
      (variables.milli > 0 || variables.memory.isGreaterThan(quantity('0'))) &&
      int(x[1]) >= variables.milli && !quantity(x[2] + 'Mi').isLessThan(variables.memory)).map(x, 'nvidia.com/mig-' + x[0].replace('+', '.'))
  - name: anywhere
    expression: >-
      object.spec.?nodeSelector.orValue({}).size() == 0 && object.metadata.?annotations['gpupool.dev/pool'].orValue('') == '' &&
      !object.spec.?affinity.?nodeAffinity.?requiredDuringSchedulingIgnoredDuringExecution.hasValue()
  - name: device
    expression: >-
      string(((variables.fits + (variables.milli > 0 ? ['nvidia.com/gpu'] : [])).filter(r,
        variables.anywhere && r in params.metadata.?annotations['gpupool.dev/free'].orValue('').split(',')) + variables.fits + ['nvidia.com/gpu'])[0])
  - name: at
    expression: "object.spec.containers.transformList(i, c, string(c.?resources.?limits['nvidia.com/gpu'].orValue('0')) != '0', i)"
  - name: claimed
    expression: "params.metadata.?annotations['gpupool.dev/claimed'].orValue('').split(',')"
  # Each limit that becomes a claim, as "container-resource" indices. Joining and splitting stands
  # in for flatten(), which the beta API of Kubernetes 1.34 lacks; the tests run there too.
  - name: indices
    expression: >-
      object.spec.containers.transformList(i, c, variables.claimed.transformList(j, r,
        string(c.?resources.?limits[r].orValue('0')) != '0', string(i) + '-' + string(j)).join(',')).join(',').split(',').filter(x, x != '')
  - name: claims
    expression: >-
      variables.indices.map(x, {'name': 'gpupool-' + x, 'container': x.split('-')[0], 'resource': string(variables.claimed[int(x.split('-')[1])])})
  mutations:
  - patchType: JSONPatch
    jsonPatch:
      expression: >-
        variables.asked == '' || variables.at.size() != 1 ||
        string(object.spec.containers[variables.at[0]].resources.limits['nvidia.com/gpu']) != '1' ? [] :
        (variables.anywhere ? [JSONPatch{op: "add", path: "/metadata/annotations/gpupool.dev~1any-size", value: "true"}] : []) +
        (variables.device == 'nvidia.com/gpu' ? [] :
        ['limits', 'requests'].map(k, JSONPatch{op: "add", value: "1",
          path: '/spec/containers/' + string(variables.at[0]) + '/resources/' + k + '/' + jsonpatch.escapeKey(variables.device)}) +
        ['limits', 'requests'].map(k, JSONPatch{op: "remove",
          path: '/spec/containers/' + string(variables.at[0]) + '/resources/' + k + '/nvidia.com~1gpu'}))
  - patchType: JSONPatch
    jsonPatch:
      expression: >-
        !object.spec.?schedulingGates.orValue([]).exists(g, g.name == 'gpupool.dev/placement') || variables.claims.size() == 0 ||
        object.spec.?initContainers.orValue([]).exists(c, variables.claimed.exists(r, string(c.?resources.?limits[r].orValue('0')) != '0')) ? [] :
        (has(object.spec.resourceClaims) ? [] : [JSONPatch{op: "add", path: "/spec/resourceClaims", value: []}]) +
        object.spec.containers.transformList(i, c, c.?resources.?limits.hasValue() && !has(c.resources.claims),
          JSONPatch{op: "add", path: '/spec/containers/' + string(i) + '/resources/claims', value: []}) +
        variables.claims.map(x, JSONPatch{op: "remove", path: '/spec/containers/' + x.container + '/resources/limits/' + jsonpatch.escapeKey(x.resource)}) +
        variables.claims.map(x, JSONPatch{op: "remove", path: '/spec/containers/' + x.container + '/resources/requests/' + jsonpatch.escapeKey(x.resource)}) +
        variables.claims.map(x, JSONPatch{op: "add", path: '/spec/containers/' + x.container + '/resources/claims/-', value: Object.spec.containers.resources.claims{name: x.name}}) +
        variables.claims.map(x, JSONPatch{op: "add", path: "/spec/resourceClaims/-", value: Object.spec.resourceClaims{name: x.name, resourceClaimTemplateName:
          'held-by-gpupool.' + string(object.spec.containers[int(x.container)].resources.limits[x.resource]) + '.' + x.resource.split('/')[1]}})
---
apiVersion: admissionregistration.k8s.io/v1
kind: MutatingAdmissionPolicyBinding
metadata: {name: gpupool-slices}
spec:
  policyName: gpupool-slices
  paramRef: {name: gpupool, namespace: gpupool, parameterNotFoundAction: Allow}
  matchResources: {namespaceSelector: {matchLabels: {gpupool.dev/managed: "true"}}}
---
# A preemption does not count as a failure of the Job.
apiVersion: admissionregistration.k8s.io/v1
kind: MutatingAdmissionPolicy
metadata: {name: gpupool-jobs}
spec:
  failurePolicy: Ignore
  reinvocationPolicy: IfNeeded
  matchConstraints:
    resourceRules: [{apiGroups: [batch], apiVersions: [v1], operations: [CREATE], resources: [jobs]}]
  matchConditions:
  - name: asks-for-gpus
    expression: >-
      (object.spec.template.spec.containers + object.spec.template.spec.?initContainers.orValue([])).exists(c, c.?resources.?limits.orValue({}).exists(r,
      (r in ['nvidia.com/gpu', 'nvidia.com/gpu.shared'] || r.startsWith('nvidia.com/mig-')) && string(c.resources.limits[r]) != '0')) ||
      object.spec.template.spec.?resourceClaims.orValue([]).size() > 0
  - name: has-no-failure-policy
    expression: "object.spec.template.spec.restartPolicy == 'Never' && !has(object.spec.podFailurePolicy)"
  mutations:
  - patchType: JSONPatch
    jsonPatch:
      expression: >-
        [JSONPatch{op: "add", path: "/spec/podReplacementPolicy", value: "Failed"},
         JSONPatch{op: "add", path: "/spec/podFailurePolicy", value: Object.spec.podFailurePolicy{rules: [
          Object.spec.podFailurePolicy.rules{action: "Ignore", onPodConditions: [
            Object.spec.podFailurePolicy.rules.onPodConditions{type: "DisruptionTarget", status: "True"}]}]}}]
---
apiVersion: admissionregistration.k8s.io/v1
kind: MutatingAdmissionPolicyBinding
metadata: {name: gpupool-jobs}
spec:
  policyName: gpupool-jobs
  matchResources: {namespaceSelector: {matchLabels: {gpupool.dev/managed: "true"}}}
---
# A Job's interrupted pod loses its finalizer as it ends, so the Job runs it again and counts nothing.
apiVersion: admissionregistration.k8s.io/v1
kind: MutatingAdmissionPolicy
metadata: {name: gpupool-reruns}
spec:
  failurePolicy: Ignore # The webhook is called next.
  reinvocationPolicy: Never
  matchConstraints:
    objectSelector: {matchLabels: {gpupool.dev/rerun: "true"}}
    resourceRules: [{apiGroups: [""], apiVersions: [v1], operations: [UPDATE], resources: [pods/status]}]
  matchConditions:
  - name: deleted-before-it-ended
    expression: >-
      has(oldObject.metadata.deletionTimestamp) && !(oldObject.status.?phase.orValue('') in ['Succeeded', 'Failed']) &&
      'batch.kubernetes.io/job-tracking' in object.metadata.?finalizers.orValue([])
  - name: matches-no-rule-of-its-user # The webhook evaluates those.
    expression: "object.status.?phase.orValue('') == 'Succeeded' || !object.metadata.?annotations['gpupool.dev/failure-policy'].hasValue()"
  - name: exits-with-zero-or-fails-by-disruption
    expression: >-
      object.status.?phase.orValue('') == 'Succeeded' ||
      object.status.?phase.orValue('') == 'Failed' && object.status.?conditions.orValue([]).exists(c, c.type == 'DisruptionTarget' && c.status == 'True')
  mutations:
  - patchType: JSONPatch
    jsonPatch:
      expression: >-
        [JSONPatch{op: "remove", path: '/metadata/finalizers/' + string(object.metadata.finalizers.indexOf('batch.kubernetes.io/job-tracking'))}]
---
apiVersion: admissionregistration.k8s.io/v1
kind: MutatingAdmissionPolicyBinding
metadata: {name: gpupool-reruns}
spec:
  policyName: gpupool-reruns
  matchResources: {namespaceSelector: {matchLabels: {gpupool.dev/managed: "true"}}}
