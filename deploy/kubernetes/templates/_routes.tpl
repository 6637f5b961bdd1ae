{{- /* The paths that a route publishes, as JSON. The model API's are those of apitype.AsksModel, and the list of models. */}}
{{- define "gpupool.paths" }}
{{- $paths := list (dict "type" "Prefix" "path" "/") }}
{{- if .modelsOnly }}
{{- $paths = list (dict "type" "Exact" "path" "/v1/models") }}
{{- range list "/v1/chat" "/v1/completions" "/v1/responses" "/v1/embeddings" "/v1/messages" "/v1/moderations" "/v1/audio" "/v1/images"
  "/v1/rerank" "/v1/reranking" "/v1/score" "/v2/rerank" "/v2/embed" "/rerank" "/reranking" "/completion" "/infill" "/props"
  "/tokenize" "/detokenize" "/sdapi" "/score" "/classify" "/pooling" "/v/" "/upstream/" "/models/" }}
{{- $paths = append $paths (dict "type" "Prefix" "path" .) }}
{{- end }}
{{- end }}
{{- toJson $paths }}
{{- end }}

{{- /* The Service behind the routes. See routes-service.yaml. */}}
{{- define "gpupool.backend" }}{{ ternary "gpupool" "gpupool-routes" (gt (int .Values.replicas) 1) }}{{ end }}
