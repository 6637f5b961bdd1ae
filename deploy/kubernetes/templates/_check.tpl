{{- /*
Before an upgrade, a Job runs gpupool config with the new image and settings. The arguments are the
new Secret and the server's pod. Argo CD also runs it before the first sync, so it needs no object
of the release. Nor does it need existingSecret, which the same Application may be about to create.
*/}}
{{- define "gpupool.check" }}
{{- $secret := deepCopy (first .) }}
{{- $pod := deepCopy (last .) }}
{{- $name := "gpupool-check" }}
{{- $check := pick (first $pod.containers) "name" "image" "imagePullPolicy" "env" "envFrom" "securityContext" "volumeMounts" "resources" }}
{{- $_ := set $check "args" (list "config" "/etc/gpupool/config.yaml") }}
{{- $_ := set $check "env" (append $check.env (dict "name" "GPUPOOL_INSTALLED_SETTINGS" "value" "/etc/gpupool-installed")) }}
{{- $_ := set $check "volumeMounts" (append $check.volumeMounts (dict "name" "installed" "mountPath" "/etc/gpupool-installed")) }}
{{- range $pod.volumes }}
{{- if and (eq .name "settings") .projected }}{{ $_ := set (first .projected.sources).secret "name" $name }}
{{- range rest .projected.sources }}{{ with .secret }}{{ $_ := set . "optional" true }}{{ end }}{{ end }}
{{- else if eq .name "settings" }}{{ $_ := set .secret "secretName" $name }}{{ end }}
{{- end }}
{{- $installed := dict "name" "installed" "secret" (dict "secretName" "settings" "optional" true) }}
{{- $_ := set $pod "volumes" (concat $pod.volumes (list $installed (dict "name" "data" "emptyDir" dict))) }}
{{- $_ := mergeOverwrite $pod (dict "containers" (list $check) "restartPolicy" "Never" "serviceAccountName" $name "terminationGracePeriodSeconds" 1) }}
{{- if eq $pod.priorityClassName "gpupool" }}{{ $_ := unset $pod "priorityClassName" }}{{ end }}
{{- $rbac := "rbac.authorization.k8s.io" }}
{{- $template := dict "metadata" (dict "labels" (dict "app" $name "sidecar.istio.io/inject" "false")) "spec" $pod }}
{{- range $i, $x := list
  $secret
  (dict "apiVersion" "v1" "kind" "ServiceAccount")
  (dict "apiVersion" (print $rbac "/v1") "kind" "ClusterRole" "rules" (list (dict "apiGroups" (list "") "resources" (list "pods") "verbs" (list "list"))))
  (dict "apiVersion" (print $rbac "/v1") "kind" "ClusterRoleBinding" "roleRef" (dict "apiGroup" $rbac "kind" "ClusterRole" "name" $name)
    "subjects" (list (dict "kind" "ServiceAccount" "name" $name "namespace" "gpupool")))
  (dict "apiVersion" "batch/v1" "kind" "Job" "spec" (dict "backoffLimit" 0 "activeDeadlineSeconds" 240 "template" $template)) }}
{{- $hook := dict "helm.sh/hook" "pre-upgrade" "helm.sh/hook-weight" (toString $i) "helm.sh/hook-delete-policy" "before-hook-creation,hook-succeeded" }}
{{- if eq $x.kind "Job" }}{{ $_ := set $hook "helm.sh/hook-output-log-policy" "hook-failed,hook-succeeded" }}{{ end }}
{{- $_ := set $x "metadata" (dict "name" $name "annotations" $hook) }}
{{- if not (hasPrefix "Cluster" $x.kind) }}{{ $_ := set $x.metadata "namespace" "gpupool" }}{{ end }}
---
{{ toYaml $x }}
{{- end }}
{{- end }}
