{{- with .Values.httpRoute }}
{{- if and .hostnames (not .parentRefs) }}{{ fail "httpRoute.parentRefs: expected the Gateway to attach to, such as [{name: public}]" }}{{ end }}
{{- if .parentRefs }}
apiVersion: gateway.networking.k8s.io/v1
kind: HTTPRoute
metadata: {name: gpupool, namespace: gpupool}
spec:
  parentRefs: {{ toJson .parentRefs }}
  {{- with .hostnames }}
  hostnames: {{ toJson . }}
  {{- end }}
  rules:
  {{- /* Before Gateway API 1.2, a rule has at most eight matches. */}}
  {{- range include "gpupool.paths" . | fromJsonArray | chunk 8 }}
  - backendRefs: [{name: {{ include "gpupool.backend" $ }}, port: 8470}]
    {{- /* An upgrade with --reuse-values has no default for a value that is newer than the release. */}}
    {{- with dig "requestTimeout" "0s" $.Values.httpRoute }}
    timeouts: {request: {{ . }}}
    {{- end }}
    matches:
    {{- range . }}
    - path: {type: {{ ternary "PathPrefix" "Exact" (eq .type "Prefix") }}, value: {{ .path }}}
    {{- end }}
  {{- end }}
{{- end }}
{{- end }}
