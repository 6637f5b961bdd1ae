{{- with .Values.ingress }}{{ if .host }}
{{- /* By default, ingress-nginx limits a body to 1 MiB and a silence to 60 s, which a cold start exceeds. */}}
{{- $annotations := dict }}
{{- range $key, $value := dict "buffering" "off" "request-buffering" "off" "body-size" "0" "read-timeout" "3600" "send-timeout" "3600" }}
{{- $_ := set $annotations (print "nginx.ingress.kubernetes.io/proxy-" $key) $value }}
{{- end }}
apiVersion: networking.k8s.io/v1
kind: Ingress
metadata:
  name: gpupool
  namespace: gpupool
  annotations: {{ mergeOverwrite $annotations (.annotations | default dict) | toJson }}
spec:
  {{- with .className }}
  ingressClassName: {{ quote . }}
  {{- end }}
  {{- if .tlsSecret }}
  tls: [{hosts: [{{ quote .host }}], secretName: {{ quote .tlsSecret }}}]
  {{- end }}
  rules:
  - host: {{ quote .host }}
    http:
      paths:
      {{- range include "gpupool.paths" . | fromJsonArray }}
      - {path: {{ .path }}, pathType: {{ .type }}, backend: {service: {name: {{ include "gpupool.backend" $ }}, port: {name: api}}}}
      {{- end }}
{{- end }}{{ end }}
