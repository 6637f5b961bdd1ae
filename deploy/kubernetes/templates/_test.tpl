{{- /*
helm test runs a pod that fails if a model of settings.models has a problem. The argument is the
server's pod. Argo CD ignores Helm's tests, so the pod is also its PostSync hook. It stays until the
next test, because its log says what is wrong.
*/}}
{{- define "gpupool.test" }}
{{- $pod := deepCopy . }}
{{- $test := pick (first $pod.containers) "name" "image" "imagePullPolicy" "env" "envFrom" "securityContext" "volumeMounts" "resources" }}
{{- $_ := set $test "args" (list "config" "/etc/gpupool/config.yaml") }}
{{- $_ := set $test "env" (append $test.env (dict "name" "GPUPOOL_AWAIT_MODELS" "value" "true")) }}
{{- $_ := set $test "terminationMessagePolicy" "FallbackToLogsOnError" }}
{{- $_ := set $pod "volumes" (append $pod.volumes (dict "name" "data" "emptyDir" dict)) }}
{{- $_ := mergeOverwrite $pod (dict "containers" (list $test) "restartPolicy" "Never" "activeDeadlineSeconds" 1900 "terminationGracePeriodSeconds" 1) }}
{{- if eq $pod.priorityClassName "gpupool" }}{{ $_ := unset $pod "priorityClassName" }}{{ end }}
---
apiVersion: v1
kind: Pod
metadata:
  name: gpupool-test
  namespace: gpupool
  labels: {app: gpupool-test, sidecar.istio.io/inject: "false"}
  annotations:
    helm.sh/hook: test
    helm.sh/hook-delete-policy: before-hook-creation
    argocd.argoproj.io/hook: PostSync
spec: {{- toYaml $pod | nindent 2 }}
{{- end }}
