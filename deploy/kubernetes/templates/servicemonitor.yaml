{{- if get (.Values.serviceMonitor | default dict) "enabled" }}
{{- $secret := ternary "settings" .Values.existingSecret (hasKey .Values.files "metrics-token") }}
{{- $open := eq (dig "metrics" "open" "" .Values.settings | toString | lower) "always" }}
{{- if not (or $secret $open) }}
{{- fail "serviceMonitor: Prometheus needs a token, and there is none: put metrics-token in existingSecret or in files" }}
{{- end }}
apiVersion: monitoring.coreos.com/v1
kind: ServiceMonitor
metadata: {name: gpupool, namespace: gpupool, labels: {{ .Values.serviceMonitor.labels | default dict | toJson }}}
spec:
  selector: {matchLabels: {app: gpupool}}
  endpoints:
  - port: api
    {{- if not $open }}
    authorization: {credentials: {name: {{ quote $secret }}, key: metrics-token}}
    {{- end }}
{{- end }}
