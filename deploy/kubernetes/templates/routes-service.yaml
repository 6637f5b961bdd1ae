{{- if or (get (.Values.ingress | default dict) "host") (get (.Values.httpRoute | default dict) "parentRefs") }}
{{- /*
A single server that is stopping serves until its streams have ended, and its successor starts only
then. Proxies drop an endpoint that is not ready, so this Service keeps it ready. It also exists with
several replicas, so that a change of their number leaves no route without a backend.
*/}}
apiVersion: v1
kind: Service
metadata: {name: gpupool-routes, namespace: gpupool}
spec:
  selector: {app: gpupool}
  publishNotReadyAddresses: true
  ports: [{name: api, port: 8470, targetPort: api}]
{{- end }}
