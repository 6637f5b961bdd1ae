# The server's configuration and the files that it refers to (docs/kubernetes.md). e30= is an empty one: {}.
apiVersion: v1
kind: Secret
metadata: {name: settings, namespace: gpupool}
data: {config.yaml: e30=}
---
# No GPU pod can be created without the server, so it outranks workloads. Some clusters reserve the system classes for kube-system.
apiVersion: scheduling.k8s.io/v1
kind: PriorityClass
metadata: {name: gpupool}
value: 1000000000
---
# Replicas are drained one at a time. This budget never holds back a single server.
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata: {name: gpupool, namespace: gpupool}
spec: {maxUnavailable: 1, unhealthyPodEvictionPolicy: AlwaysAllow, selector: {matchLabels: {app: gpupool}}}
---
# One server with a volume. Running pods continue while it is down.
# More replicas need Redis (docs/kubernetes.md).
apiVersion: apps/v1
kind: StatefulSet
metadata: {name: gpupool, namespace: gpupool}
spec:
  serviceName: gpupool
  selector: {matchLabels: {app: gpupool}}
  template:
    metadata: {labels: {app: gpupool}}
    spec:
      serviceAccountName: gpupool
      priorityClassName: gpupool
      terminationGracePeriodSeconds: 330 # Open model requests get five minutes to finish.
      securityContext: {runAsNonRoot: true, runAsUser: 65532, runAsGroup: 65532, fsGroup: 65532, seccompProfile: {type: RuntimeDefault}}
      # A cluster may have only GPU nodes, and all of them tainted.
      tolerations: [{key: gpupool.dev/managed, operator: Exists}, {key: nvidia.com/gpu, operator: Exists}]
      affinity:
        podAntiAffinity:
          preferredDuringSchedulingIgnoredDuringExecution:
          - weight: 100
            podAffinityTerm: {topologyKey: kubernetes.io/hostname, labelSelector: {matchLabels: {app: gpupool}}}
      containers:
      - name: gpupool
        image: gpupool
        imagePullPolicy: IfNotPresent # The image may have been imported on the node.
        args: [serve, --kubernetes, --config, /etc/gpupool/config.yaml, --listen, "0.0.0.0:8470", --insecure] # The Service is cluster-internal.
        env:
        - {name: CREDENTIALS_DIRECTORY, value: /etc/gpupool} # Tokens there override the volume's.
        - {name: POD_IP, valueFrom: {fieldRef: {fieldPath: status.podIP}}} # for the other replicas
        - {name: GPUPOOL_WEBHOOK_PORT, value: "8471"}
        ports: [{name: api, containerPort: 8470}, {name: webhook, containerPort: 8471}]
        readinessProbe: {httpGet: {path: /healthz, port: api}, periodSeconds: 2, timeoutSeconds: 5, failureThreshold: 15} # The webhook is down until this passes.
        # Recovery may take an hour. After it, a server whose event loop is stuck for two minutes is restarted.
        startupProbe: {httpGet: {path: /healthz, port: api}, periodSeconds: 1, timeoutSeconds: 5, failureThreshold: 3600}
        livenessProbe: {httpGet: {path: "/healthz?loop", port: api}, periodSeconds: 20, timeoutSeconds: 20, failureThreshold: 6}
        lifecycle: {preStop: {sleep: {seconds: 2}}} # The Service stops sending connections first.
        resources: {requests: {cpu: 100m, memory: 128Mi}}
        securityContext: {allowPrivilegeEscalation: false, readOnlyRootFilesystem: true, capabilities: {drop: [ALL]}}
        volumeMounts: [{name: data, mountPath: /var/lib/gpupool}, {name: settings, mountPath: /etc/gpupool}]
      volumes: [{name: settings, secret: {secretName: settings}}]
  volumeClaimTemplates:
  - metadata: {name: data}
    spec: {accessModes: [ReadWriteOnce], resources: {requests: {storage: 1Gi}}}
---
apiVersion: v1
kind: Service
metadata: {name: gpupool, namespace: gpupool}
spec:
  selector: {app: gpupool}
  ports: [{name: api, port: 8470, targetPort: api}, {name: webhook, port: 443, targetPort: webhook}]
---
# An engine that listens on all addresses would otherwise answer any pod, without a key.
apiVersion: networking.k8s.io/v1
kind: NetworkPolicy
metadata: {name: gpupool-workers, namespace: gpupool}
spec:
  podSelector: {matchLabels: {gpupool.dev/worker: "true"}}
  policyTypes: [Ingress]
  ingress:
  - from: [{podSelector: {matchLabels: {app: gpupool}}}]
    # Istio's ambient mode carries the traffic for 60999 on 15008.
    ports: [{protocol: TCP, port: 60999}, {protocol: TCP, port: 15008}]
