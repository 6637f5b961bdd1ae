{{- /* The chart has no manifests of its own: these are the objects of kubectl apply -k, with the values in them. */}}
{{- if ne .Release.Namespace "gpupool" }}
{{- fail "a cluster has one gpupool, and its gate knows where that is: give --namespace gpupool" }}
{{- end }}
{{- $shared := and (dig "journal" "url" "" .Values.settings) (or .Values.existingSecret (and .Values.files.installation (get .Values.files "admin.token"))) }}
{{- if and (gt (int .Values.replicas) 1) (not $shared) }}
{{- fail "several replicas need settings.journal.url, and the files installation and admin.token, in files or in existingSecret: see docs/kubernetes.md" }}
{{- end }}
{{- $modelSecrets := list }}
{{- $guaranteed := dict }}
{{- $teamOf := dict }}
{{- /* values.schema.json cannot express these errors, and a first install runs no check. */}}
{{- range $list := list "tenants" "teams" "models" }}
{{- $seen := dict "" true }}
{{- range $i, $entry := get $.Values.settings $list | default list }}
{{- $x := dict }}
{{- range $key, $value := $entry }}{{ $_ := set $x ($key | lower | replace "-" "_") $value }}{{ end }}
{{- $name := toString (get $x "name") }}
{{- if hasKey $seen $name }}{{ fail (printf "settings.%s[%d].name: expected a name of its own, got %q" $list $i $name) }}{{ end }}
{{- $_ := set $seen $name true }}
{{- range $x.secrets }}{{ $modelSecrets = append $modelSecrets (toString . | splitList "=" | last) }}{{ end }}
{{- if and (float64 $x.limit_gpus) (gt (float64 $x.guarantee_gpus) (float64 $x.limit_gpus)) }}
{{- fail (printf "settings.%s[%d].guarantee_gpus: expected at most limit_gpus (%v), got %v" $list $i $x.limit_gpus $x.guarantee_gpus) }}
{{- end }}
{{- if and (eq $list "tenants") (float64 $x.guarantee_gpus) }}{{ $_ := set $guaranteed $name $x.guarantee_gpus }}{{ end }}
{{- range $member := $x.members }}
{{- $member = toString $member }}
{{- if hasPrefix "@" $member }}
{{- else if hasKey $guaranteed $member }}
{{- fail (printf "settings.teams[%d].members: tenant %s has a guaranteed quota of its own, which a member of a team cannot have: move its guarantee_gpus (%v) to team %s" $i $member (get $guaranteed $member) $name) }}
{{- else if ne (get $teamOf $member | default $name) $name }}
{{- fail (printf "settings.teams[%d].members: tenant %s is already in team %s, and can be in only one" $i $member (get $teamOf $member)) }}
{{- end }}
{{- $_ := set $teamOf $member $name }}
{{- end }}
{{- end }}
{{- end }}
{{- /* modelCache is added to the workers' pod template, whose own variables win. */}}
{{- with .Values.modelCache }}
{{- $path := dig "kubernetes" "pod_template" "" $.Values.settings | default "/etc/gpupool/model-cache.yaml" }}
{{- $pod := get $.Values.files (base $path) | default "{}" | fromYaml }}
{{- if or $pod.Error (ne (dir $path) "/etc/gpupool") }}
{{- fail (printf "modelCache: expected settings.kubernetes.pod_template to name YAML in files, under /etc/gpupool, got %s %s" $path ($pod.Error | default "")) }}
{{- end }}
{{- $spec := $pod.spec | default dict }}
{{- $containers := $spec.containers | default (list dict) }}
{{- $worker := first $containers }}
{{- $env := list }}
{{- range $name, $dir := dict "XDG_CACHE_HOME" "" "HF_HOME" "/huggingface" "VLLM_CACHE_ROOT" "/vllm" "TRITON_CACHE_DIR" "/triton" "TORCHINDUCTOR_CACHE_DIR" "/inductor" "FLASHINFER_WORKSPACE_BASE" "/flashinfer" "CUDA_CACHE_PATH" "/cuda" }}
{{- $env = append $env (dict "name" $name "value" (print "/cache" $dir)) }}
{{- end }}
{{- $_ := set $worker "env" (concat $env ($worker.env | default list)) }}
{{- $_ := set $worker "volumeMounts" (append ($worker.volumeMounts | default list) (dict "name" "model-cache" "mountPath" "/cache")) }}
{{- $_ := set $spec "containers" $containers }}
{{- $_ := set $spec "volumes" (append ($spec.volumes | default list) (merge (dict "name" "model-cache") .)) }}
{{- $_ := set $.Values.files (base $path) (set $pod "spec" $spec | toYaml) }}
{{- $_ := merge $.Values.settings (dict "kubernetes" (dict "pod_template" $path)) }}
{{- end }}
{{- $secret := dict }}
{{- $server := dict }}
{{- $rules := list }}
{{- /* helm template knows no kinds at all, and helm upgrade --reuse-values no new value. */}}
{{- $cannotConfine := and (.Capabilities.APIVersions.Has "v1/Pod") (not (.Capabilities.APIVersions.Has "admissionregistration.k8s.io/v1/ValidatingAdmissionPolicy")) }}
{{- $mayProbe := and (ne (toString .Values.probePods) "false") (not $cannotConfine) }}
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
{{- $secret = $x }}
{{- else if and (eq $x.kind "ClusterRole") (eq $x.metadata.name "gpupool") }}
{{- $rules = $x.rules }}
{{- else if and (eq $x.kind "Service") (get ($.Values.serviceMonitor | default dict) "enabled") }}
{{- $_ := set $x.metadata "labels" (dict "app" "gpupool") }}
{{- else if and (eq $x.kind "NetworkPolicy") $server.hostNetwork }}
{{- /* No pod selector matches a server in its node's network. The port itself accepts only the server's token. */}}
{{- $_ := unset (first $x.spec.ingress) "from" }}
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
{{- /* The server reloads tenants, teams and models by itself. Any other change restarts it. */}}
{{- $_ := set $x.spec.template.metadata "annotations" (dict "gpupool.dev/settings" (list (omit $.Values.settings "tenants" "teams" "models") $.Values.files | toJson | sha256sum)) }}
{{- /* Existing Secrets join the settings in /etc/gpupool. One that a model lacks must not keep the server from starting. */}}
{{- $sources := list }}
{{- with $.Values.existingSecret }}{{ $sources = append $sources (dict "secret" (dict "name" .)) }}{{ end }}
{{- if and $.Values.modelSecret $modelSecrets }}
{{- $items := list }}
{{- range $modelSecrets | uniq | sortAlpha }}{{ $items = append $items (dict "key" . "path" (print . "@models")) }}{{ end }}
{{- $sources = append $sources (dict "secret" (dict "name" $.Values.modelSecret "optional" true "items" $items)) }}
{{- end }}
{{- with $sources }}
{{- $_ := set $pod "volumes" (list (dict "name" "settings" "projected" (dict "sources" (prepend . (dict "secret" (dict "name" "settings")))))) }}
{{- end }}
{{- with $.Values.podOverlay }}{{ include "gpupool.overlay" (list $x.spec.template .) }}{{ end }}
{{- $server = $x.spec.template.spec }}
{{- if ne (int $.Values.replicas) 1 }}{{ $_ := set $x.spec "replicas" (int $.Values.replicas) }}{{ end }}
{{- $volume := (first $x.spec.volumeClaimTemplates).spec }}
{{- $_ := set $volume.resources.requests "storage" $.Values.storage.size }}
{{- with $.Values.storage.class }}{{ $_ := set $volume "storageClassName" . }}{{ end }}
{{- end }}
{{- $isWithheld := and (hasPrefix "ClusterRole" $x.kind) (eq $x.metadata.name "gpupool-probe") (not $mayProbe) }}
{{- if not (or (eq $x.kind "Namespace") $isWithheld) }}
---
{{ toYaml $x }}
{{- end }}
{{- end }}
{{- end }}
{{- include "gpupool.cleanup" (list $rules $server) }}
{{- include "gpupool.check" (list $secret $server) }}
{{- include "gpupool.test" (list $server .Values.testAfterSync) }}
