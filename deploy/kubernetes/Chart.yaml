# helm install gpupool deploy/kubernetes --namespace gpupool --create-namespace
apiVersion: v2
name: gpupool
description: GPU scheduler and model gateway, with quotas, fair share, gang scheduling and preemption
version: 0.0.0 # make release sets version and appVersion
kubeVersion: ">= 1.32.0-0"
