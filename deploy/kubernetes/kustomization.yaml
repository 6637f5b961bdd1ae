# kubectl apply -k deploy/kubernetes (docs/kubernetes.md)
apiVersion: kustomize.config.k8s.io/v1beta1
kind: Kustomization
resources:
- rights.yaml
- gate.yaml
- server.yaml
# - policy.yaml # Uncomment this on Kubernetes 1.36 and later.
# Set the image's registry (newName: registry.example.com/gpupool) and version (newTag: 0.4.0).
images: [{name: gpupool, newTag: latest}]
