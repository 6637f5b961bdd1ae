{{- /* Merges the second map into the first. A list's entry is merged into the one of the same name, or else appended. */}}
{{- define "gpupool.overlay" }}
{{- $base := first . }}
{{- range $key, $new := last . }}
{{- $old := get $base $key }}
{{- if and (kindIs "map" $old) (kindIs "map" $new) }}
{{- include "gpupool.overlay" (list $old $new) }}
{{- else if and (kindIs "slice" $old) (kindIs "slice" $new) }}
{{- range $entry := $new }}
{{- $match := dict }}
{{- /* A volume may be mounted twice, so a mount goes by its path. */}}
{{- $id := ternary "mountPath" "name" (eq $key "volumeMounts") }}
{{- if and (kindIs "map" $entry) (hasKey $entry $id) }}
{{- range $old }}{{ if eq (get . $id) (get $entry $id) }}{{ $match = . }}{{ end }}{{ end }}
{{- end }}
{{- if $match }}{{ include "gpupool.overlay" (list $match $entry) }}{{ else }}{{ $old = append $old $entry }}{{ end }}
{{- end }}
{{- $_ := set $base $key $old }}
{{- else }}
{{- $_ := set $base $key $new }}
{{- end }}
{{- end }}
{{- end }}
