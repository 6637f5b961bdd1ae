{{- if get (.Values.prometheusRule | default dict) "enabled" }}
apiVersion: monitoring.coreos.com/v1
kind: PrometheusRule
metadata: {name: gpupool, namespace: gpupool, labels: {{ .Values.prometheusRule.labels | default dict | toJson }}}
spec: {{ .Files.Get "prometheus.rules" | fromYaml | toYaml | nindent 2 }}
{{- end }}
