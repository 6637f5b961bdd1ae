# For a cluster whose idle GPUs another one may use (docs/kubernetes-reference.md). Its Jobs run as the tenant "visitors", and can be preempted.
apiVersion: v1
kind: Namespace
metadata: {name: visitors, labels: {gpupool.dev/managed: "true", pod-security.kubernetes.io/enforce: baseline}} # Their pods get no access to the node.
---
apiVersion: v1
kind: ServiceAccount
metadata: {name: visitor, namespace: visitors}
---
# The other cluster authenticates with this token. Delete it to revoke access.
apiVersion: v1
kind: Secret
type: kubernetes.io/service-account-token
metadata: {name: visitor, namespace: visitors, annotations: {kubernetes.io/service-account.name: visitor}}
---
apiVersion: rbac.authorization.k8s.io/v1
kind: Role
metadata: {name: visitor, namespace: visitors}
rules:
- {apiGroups: [batch], resources: [jobs], verbs: [list, create, patch, delete]}
- {apiGroups: [""], resources: [pods], verbs: [list]}
---
apiVersion: rbac.authorization.k8s.io/v1
kind: RoleBinding
metadata: {name: visitor, namespace: visitors}
roleRef: {apiGroup: rbac.authorization.k8s.io, kind: Role, name: visitor}
subjects: [{kind: ServiceAccount, name: visitor, namespace: visitors}]
