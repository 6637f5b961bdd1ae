{{- /* The chart has no manifests of its own: these are the objects of kubectl apply -k, with the values in them. */}}
{{- if ne .Release.Namespace "gpupool" }}
{{- fail "a cluster has one gpupool, and its gate knows where that is: give --namespace gpupool" }}
{{- end }}
{{- $shared := and (dig "journal" "url" "" .Values.settings) .Values.files.installation (get .Values.files "admin.token") }}
{{- if and (gt (int .Values.replicas) 1) (not $shared) }}
{{- fail "several replicas need settings.journal.url, and the files installation and admin.token: see docs/kubernetes.md" }}
{{- end }}
{{- range $file := (fromYaml (.Files.Get "kustomization.yaml")).resources }}
{{- range $text := splitList "\n---\n" ($.Files.Get $file) }}
{{- $x := fromYaml $text }}
{{- if eq $x.kind "Secret" }}
{{- $_ := unset $x "data" }}
{{- $_ := set $x "stringData" (merge (dict "config.yaml" (toYaml $.Values.settings)) $.Values.files) }}
{{- else if eq $x.kind "StatefulSet" }}
{{- $_ := set (first $x.spec.template.spec.containers) "image" ($.Values.image | default (printf "gpupool:%s" ($.Chart.AppVersion | default "latest"))) }}
{{- $_ := set $x.spec.template.metadata "annotations" (dict "gpupool.dev/settings" (list $.Values.settings $.Values.files | toJson | sha256sum)) }}
{{- if ne (int $.Values.replicas) 1 }}{{ $_ := set $x.spec "replicas" (int $.Values.replicas) }}{{ end }}
{{- $volume := (first $x.spec.volumeClaimTemplates).spec }}
{{- $_ := set $volume.resources.requests "storage" $.Values.storage.size }}
{{- with $.Values.storage.class }}{{ $_ := set $volume "storageClassName" . }}{{ end }}
{{- end }}
{{- if ne $x.kind "Namespace" }}
---
{{ toYaml $x }}
{{- end }}
{{- end }}
{{- end }}
