{{- /* The chart has no manifests of its own: these are the objects of kubectl apply -k, with the values in them. */}}
{{- if ne .Release.Namespace "gpupool" }}
{{- fail "a cluster has one gpupool, and its gate knows where that is: give --namespace gpupool" }}
{{- end }}
{{- $shared := and (dig "journal" "url" "" .Values.settings) .Values.files.installation (get .Values.files "admin.token") }}
{{- if and (gt (int .Values.replicas) 1) (not $shared) }}
{{- fail "several replicas need settings.journal.url, and the files installation and admin.token: see docs/kubernetes.md" }}
{{- end }}
{{- /* The server would find these errors only at its next start, and values.schema.json cannot express them. */}}
{{- range $list := list "tenants" "models" }}
{{- $seen := dict "" true }}
{{- range $i, $entry := get $.Values.settings $list | default list }}
{{- $x := dict }}
{{- range $key, $value := $entry }}{{ $_ := set $x ($key | lower | replace "-" "_") $value }}{{ end }}
{{- $name := toString (get $x "name") }}
{{- if hasKey $seen $name }}{{ fail (printf "settings.%s[%d].name: expected a name of its own, got %q" $list $i $name) }}{{ end }}
{{- $_ := set $seen $name true }}
{{- if and (float64 $x.limit_gpus) (gt (float64 $x.guarantee_gpus) (float64 $x.limit_gpus)) }}
{{- fail (printf "settings.tenants[%d].guarantee_gpus: expected at most limit_gpus (%v), got %v" $i $x.limit_gpus $x.guarantee_gpus) }}
{{- end }}
{{- end }}
{{- end }}
{{- $files := list "rights.yaml" "gate.yaml" "server.yaml" }}
{{- if .Capabilities.APIVersions.Has "admissionregistration.k8s.io/v1/MutatingAdmissionPolicy" }}
{{- $files = append $files "policy.yaml" }}
{{- end }}
{{- range $file := $files }}
{{- range $text := splitList "\n---\n" ($.Files.Get $file) }}
{{- $x := fromYaml $text }}
{{- if eq $x.kind "Secret" }}
{{- $_ := unset $x "data" }}
{{- $_ := set $x "stringData" (merge (dict "config.yaml" (toYaml $.Values.settings)) $.Values.files) }}
{{- else if eq $x.kind "StatefulSet" }}
{{- $pod := $x.spec.template.spec }}
{{- $_ := set $pod "tolerations" (concat $pod.tolerations ($.Values.tolerations | default list)) }}
{{- range $key := list "nodeSelector" "imagePullSecrets" "priorityClassName" }}
{{- with get $.Values $key }}{{ $_ := set $pod $key . }}{{ end }}
{{- end }}
{{- with $.Values.resources }}{{ $_ := set (first $pod.containers) "resources" . }}{{ end }}
{{- /* Only with Parallel does a rollback replace a pod that never became ready. The field is immutable, so an existing value stays. */}}
{{- $_ := set $x.spec "podManagementPolicy" (dig "spec" "podManagementPolicy" "Parallel" (lookup "apps/v1" "StatefulSet" "gpupool" "gpupool")) }}
{{- $_ := set (first $pod.containers) "image" ($.Values.image | default (printf "gpupool:%s" ($.Chart.AppVersion | default "latest"))) }}
{{- /* The server reloads tenants and models by itself. Any other change restarts it. */}}
{{- $_ := set $x.spec.template.metadata "annotations" (dict "gpupool.dev/settings" (list (omit $.Values.settings "tenants" "models") $.Values.files | toJson | sha256sum)) }}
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
