# The image with its tag. The default is gpupool, with the chart's version as its tag.
image: ""
# Secrets for a private registry, such as [{name: registry}].
imagePullSecrets: []
# More than one replica needs settings.journal.url, and the files installation and admin.token.
# Redis must require a password: set settings.journal.password_file and encryption_key_file too.
replicas: 1
# The server's volume. Without a class, the cluster needs a default StorageClass.
storage: {class: "", size: 1Gi}
# The server always tolerates gpupool.dev/managed and nvidia.com/gpu. These are added.
tolerations: []
nodeSelector: {}
# The default is the chart's own class gpupool, which outranks workloads.
priorityClassName: ""
# The default is a request of 100m CPU and 128Mi memory, without limits.
resources: {}
# The volume for models' weights and compile caches, which workers mount at /cache. It is any volume
# source: {persistentVolumeClaim: {claimName: models}} (ReadWriteMany), or {hostPath: {path: /mnt/models}}.
modelCache: {}
# With a host, an Ingress leads to the API and the web UI. ingress-nginx is told not to buffer streams.
# modelsOnly publishes the model API alone.
ingress: {host: "", className: "", tlsSecret: "", annotations: {}, modelsOnly: false}
# With parentRefs, such as [{name: public, namespace: gateways}], a Gateway API HTTPRoute does the same.
# A requestTimeout of 0s means none; Envoy's default of 15 s would cut streams and cold starts.
# "" omits the field, for a Gateway that rejects it, such as GKE's.
httpRoute: {parentRefs: [], hostnames: [], modelsOnly: false, requestTimeout: 0s}
# A Secret of yours, whose keys are added to files: admin.token, metrics-token, installation.
existingSecret: ""
# A Secret of yours with a key for each of the secrets that settings.models names, such as HF_TOKEN.
modelSecret: ""
# Merged into the server's pod: {metadata: {labels: …}, spec: {containers: [{name: gpupool, env: […]}]}}.
podOverlay: {}
# For the Prometheus operator. It needs metrics-token, in existingSecret or in files.
serviceMonitor: {enabled: false, labels: {}}
# The alerts of docs/monitoring.md, for the Prometheus operator.
prometheusRule: {enabled: false, labels: {}}
# Under Argo CD, run helm test's check after each sync. A declared model's problem then fails the sync.
testAfterSync: false
# Let the server try a held Job's pod in a dry run, for which it needs the right to create pods in all namespaces. An admission
# policy confines that right to dry runs. Without it, such a Job is queued by its template.
probePods: true
# The configuration, as in config.example.yaml. A change of tenants, teams or models needs no restart.
settings: {}
# Files that the configuration refers to, by their names in /etc/gpupool.
files: {}
