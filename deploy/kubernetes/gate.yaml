# New pods that ask for GPUs wait until the pool has placed them, in namespaces with the label gpupool.dev/managed=true.
# Others never notice: the apiserver itself evaluates this, and no server of gpupool's is asked. It cannot read a template of
# claims: a pod that has one waits until the server has seen whether it is for GPUs.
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
      (object.spec.containers + object.spec.?initContainers.orValue([])).exists(c, c.?resources.?limits.orValue({}).exists(r, r == 'nvidia.com/gpu' || r.startsWith('nvidia.com/mig-'))) ||
      object.spec.?resourceClaims.orValue([]).exists(c, has(c.resourceClaimTemplateName))
  # A pod that names its node would go past the line: with the gate the apiserver refuses it. Nodes only tell of pods that run.
  - name: waits-not-yet
    expression: "!('system:nodes' in request.userInfo.groups) && !object.spec.?schedulingGates.orValue([]).exists(g, g.name == 'gpupool.dev/placement')"
  mutations:
  - patchType: JSONPatch
    jsonPatch:
      expression: >-
        (has(object.metadata.labels) ? [] : [JSONPatch{op: "add", path: "/metadata/labels", value: {}}]) +
        (has(object.spec.schedulingGates) ? [] : [JSONPatch{op: "add", path: "/spec/schedulingGates", value: []}]) +
        (has(object.spec.tolerations) ? [] : [JSONPatch{op: "add", path: "/spec/tolerations", value: []}]) +
        [JSONPatch{op: "add", path: "/metadata/labels/" + jsonpatch.escapeKey("gpupool.dev/managed"), value: "true"},
         JSONPatch{op: "add", path: "/spec/schedulingGates/-", value: Object.spec.schedulingGates{name: "gpupool.dev/placement"}},
         JSONPatch{op: "add", path: "/spec/tolerations/-", value: Object.spec.tolerations{key: "nvidia.com/gpu", operator: "Exists"}},
         JSONPatch{op: "add", path: "/spec/tolerations/-", value: Object.spec.tolerations{key: "gpupool.dev/managed", operator: "Exists"}}]
---
# As long as this is there. Without it the server lets all go that wait: delete it first to leave gpupool.
apiVersion: admissionregistration.k8s.io/v1
kind: MutatingAdmissionPolicyBinding
metadata: {name: gpupool}
spec:
  policyName: gpupool
  matchResources: {namespaceSelector: {matchLabels: {gpupool.dev/managed: "true"}}}
---
# Who asks for a part of a GPU (gpupool.dev/gpus: "1/7" or "20GiB") gets the smallest MIG instance that is large enough. A pod
# cannot ask for it later. The server lists those that the cluster has on its account: name, thousandths of a GPU, MiB. It is
# no ConfigMap, as an apiserver that has once had no policy with one reads none any more (kubernetes#130887).
# Then limits become claims where the pool chooses the very device (DRA). Their templates never
# exist: the server makes such a claim when it lets the pod go.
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
      variables.asked.matches('^[0-9]+/[1-9][0-9]*$') ? int(variables.asked.split('/')[0]) * 1000 / int(variables.asked.split('/')[1]) :
      variables.asked.matches('^0?[.][0-9]+$') ? int(double(variables.asked) * 1000.0) : 0
  - name: memory
    expression: "variables.asked.matches('^[0-9.]+[MGT]i?B?$') ? quantity(variables.asked.replace('B', '')) : quantity('0')"
  - name: fits
    expression: >-
      params.metadata.?annotations['gpupool.dev/instances'].orValue('').split(',').map(x, x.split(' ')).filter(x, x.size() == 3).filter(x, x[0] == variables.asked ||
      (variables.milli > 0 || variables.memory.isGreaterThan(quantity('0'))) &&
      int(x[1]) >= variables.milli && !quantity(x[2] + 'Mi').isLessThan(variables.memory)).map(x, 'nvidia.com/mig-' + x[0].replace('+', '.'))
  - name: at
    expression: "[0, 1, 2, 3, 4, 5, 6, 7].filter(i, i < object.spec.containers.size() && 'nvidia.com/gpu' in object.spec.containers[i].?resources.?limits.orValue({}))"
  - name: claimed
    expression: "params.metadata.?annotations['gpupool.dev/claimed'].orValue('').split(',')"
  mutations:
  - patchType: JSONPatch
    jsonPatch:
      expression: >-
        variables.fits.size() == 0 || variables.at.size() != 1 ||
        string(object.spec.containers[variables.at[0]].resources.limits['nvidia.com/gpu']) != '1' ? [] :
        ['limits', 'requests'].map(k, '/spec/containers/' + string(variables.at[0]) + '/resources/' + k + '/').map(path,
          [JSONPatch{op: "remove", path: path + jsonpatch.escapeKey('nvidia.com/gpu')},
           JSONPatch{op: "add", path: path + jsonpatch.escapeKey(variables.fits[0]), value: "1"}]).flatten()
  - patchType: JSONPatch
    jsonPatch:
      expression: >-
        !object.spec.?schedulingGates.orValue([]).exists(g, g.name == 'gpupool.dev/placement') ||
        object.spec.?initContainers.orValue([]).exists(c, variables.claimed.exists(r, r in c.?resources.?limits.orValue({}))) ? [] :
        (has(object.spec.resourceClaims) ? [] : [JSONPatch{op: "add", path: "/spec/resourceClaims", value: []}]) +
        object.spec.containers.transformList(i, c, c.?resources.?limits.hasValue(),
          (has(c.resources.claims) ? [] : [JSONPatch{op: "add", path: '/spec/containers/' + string(i) + '/resources/claims', value: []}]) +
          variables.claimed.transformList(j, r, r in c.resources.limits && string(c.resources.limits[r]) != '0',
            ['limits', 'requests'].map(k, JSONPatch{op: "remove", path: '/spec/containers/' + string(i) + '/resources/' + k + '/' + jsonpatch.escapeKey(r)}) +
            [JSONPatch{op: "add", path: '/spec/containers/' + string(i) + '/resources/claims/-',
               value: Object.spec.containers.resources.claims{name: 'gpupool-' + string(i) + '-' + string(j)}},
             JSONPatch{op: "add", path: "/spec/resourceClaims/-", value: Object.spec.resourceClaims{name: 'gpupool-' + string(i) + '-' + string(j),
               resourceClaimTemplateName: 'held-by-gpupool.' + string(c.resources.limits[r]) + '.' + r.split('/')[1]}}]).flatten()).flatten()
---
apiVersion: admissionregistration.k8s.io/v1
kind: MutatingAdmissionPolicyBinding
metadata: {name: gpupool-slices}
spec:
  policyName: gpupool-slices
  paramRef: {name: gpupool, namespace: gpupool, parameterNotFoundAction: Allow}
  matchResources: {namespaceSelector: {matchLabels: {gpupool.dev/managed: "true"}}}
---
# A Job does not fail because the pool took a pod of it back.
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
      (object.spec.template.spec.containers + object.spec.template.spec.?initContainers.orValue([])).exists(c, c.?resources.?limits.orValue({}).exists(r, r == 'nvidia.com/gpu' || r.startsWith('nvidia.com/mig-'))) ||
      object.spec.template.spec.?resourceClaims.orValue([]).exists(c, has(c.resourceClaimTemplateName))
  - name: can-have-it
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
# Nobody but the pool and the cluster's admins lifts the gate.
apiVersion: admissionregistration.k8s.io/v1
kind: ValidatingAdmissionPolicy
metadata: {name: gpupool}
spec:
  failurePolicy: Fail
  matchConstraints:
    resourceRules: [{apiGroups: [""], apiVersions: [v1], operations: [UPDATE], resources: [pods]}]
  matchConditions:
  - name: lifts-the-gate
    expression: >-
      oldObject.spec.?schedulingGates.orValue([]).exists(g, g.name == 'gpupool.dev/placement') &&
      !object.spec.?schedulingGates.orValue([]).exists(g, g.name == 'gpupool.dev/placement')
  validations:
  - expression: "request.userInfo.username == 'system:serviceaccount:gpupool:gpupool' || 'system:masters' in request.userInfo.groups"
    message: "pods that ask for GPUs are placed by gpupool: kubectl describe pod says what this one waits for"
---
apiVersion: admissionregistration.k8s.io/v1
kind: ValidatingAdmissionPolicyBinding
metadata: {name: gpupool}
spec: {policyName: gpupool, validationActions: [Deny]}
---
# Nobody else says of a pod that it is one of the pool's tasks, or which GPUs it has, or that it has ended, in whatever
# namespace: it would get what is another's.
apiVersion: admissionregistration.k8s.io/v1
kind: ValidatingAdmissionPolicy
metadata: {name: gpupool-tasks}
spec:
  failurePolicy: Ignore
  matchConstraints:
    resourceRules: [{apiGroups: [""], apiVersions: [v1], operations: [CREATE, UPDATE], resources: [pods]}]
  matchConditions:
  - name: says-so
    expression: >-
      ['program', 'adopted', 'numbers'].exists(k, object.metadata.?annotations['gpupool.dev/' + k].orValue('') !=
      (oldObject == null ? '' : oldObject.metadata.?annotations['gpupool.dev/' + k].orValue(''))) ||
      object.metadata.?labels['gpupool.dev/over'].orValue('') != (oldObject == null ? '' : oldObject.metadata.?labels['gpupool.dev/over'].orValue(''))
  validations:
  - expression: "request.userInfo.username == 'system:serviceaccount:gpupool:gpupool' || 'system:masters' in request.userInfo.groups"
    message: "only gpupool sets the annotations gpupool.dev/program, adopted and numbers, and the label gpupool.dev/over: leave them as they are"
---
apiVersion: admissionregistration.k8s.io/v1
kind: ValidatingAdmissionPolicyBinding
metadata: {name: gpupool-tasks}
spec: {policyName: gpupool-tasks, validationActions: [Deny]}
