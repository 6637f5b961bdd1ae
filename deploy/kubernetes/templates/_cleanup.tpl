{{- /*
After an uninstall, a Job runs gpupool service remove --kubernetes, which ungates the queued pods and
resumes the suspended jobs. The arguments are the rules of the server's ClusterRole and its pod. It
runs after the deletion, so that the webhook is gone even if the Job cannot start. Argo CD takes it
for a PostDelete hook, which is no part of a sync. helm template prints it among the other objects,
so it may also run beside a server: its variable makes it check that gpupool is gone.
*/}}
{{- define "gpupool.cleanup" }}
{{- $name := "gpupool-cleanup" }}
{{- $server := deepCopy (last .) }}
{{- $container := pick (first $server.containers) "name" "image" "imagePullPolicy" "env" "envFrom" "securityContext" "resources" }}
{{- $_ := set $container "args" (list "service" "remove" "--kubernetes") }}
{{- $_ := set $container "env" (append $container.env (dict "name" "GPUPOOL_ONLY_IF_UNINSTALLED" "value" "true")) }}
{{- $pod := omit $server "volumes" "initContainers" }}
{{- $_ := mergeOverwrite $pod (dict "containers" (list $container) "restartPolicy" "Never" "serviceAccountName" $name "terminationGracePeriodSeconds" 1) }}
{{- if eq $pod.priorityClassName "gpupool" }}{{ $_ := unset $pod "priorityClassName" }}{{ end }}
{{- $removeGate := dict "apiGroups" (list "admissionregistration.k8s.io") "verbs" (list "delete")
  "resources" (list "mutatingwebhookconfigurations" "validatingwebhookconfigurations" "mutatingadmissionpolicies" "mutatingadmissionpolicybindings" "validatingadmissionpolicybindings")
  "resourceNames" (list "zz-gpupool" "gpupool" "gpupool-slices" "gpupool-jobs" "gpupool-reruns" "gpupool-probe") }}
{{- $rbac := "rbac.authorization.k8s.io" }}
{{- $template := dict "metadata" (dict "labels" (dict "app" $name "sidecar.istio.io/inject" "false")) "spec" $pod }}
{{- range $i, $x := list
  (dict "apiVersion" "v1" "kind" "ServiceAccount")
  (dict "apiVersion" (print $rbac "/v1") "kind" "ClusterRole" "rules" (append (first .) $removeGate))
  (dict "apiVersion" (print $rbac "/v1") "kind" "ClusterRoleBinding" "roleRef" (dict "apiGroup" $rbac "kind" "ClusterRole" "name" $name)
    "subjects" (list (dict "kind" "ServiceAccount" "name" $name "namespace" "gpupool")))
  (dict "apiVersion" "batch/v1" "kind" "Job" "spec" (dict "backoffLimit" 2 "activeDeadlineSeconds" 240 "template" $template)) }}
{{- $hook := dict "helm.sh/hook" "post-delete" "helm.sh/hook-weight" (toString $i) "helm.sh/hook-delete-policy" "before-hook-creation,hook-succeeded" }}
{{- if eq $x.kind "Job" }}{{ $_ := set $hook "helm.sh/hook-output-log-policy" "hook-failed" }}{{ end }}
{{- $_ := set $x "metadata" (dict "name" $name "annotations" $hook) }}
{{- if not (hasPrefix "Cluster" $x.kind) }}{{ $_ := set $x.metadata "namespace" "gpupool" }}{{ end }}
---
{{ toYaml $x }}
{{- end }}
{{- end }}
