# The types in instances.json differ only in their GPUs and prices. They claim more CPUs and memory than
# any machine has that runs their kubelets, of which a worker requests a share.
apiVersion: karpenter.kwok.sh/v1alpha1
kind: KWOKNodeClass
metadata: {name: gpus}
---
apiVersion: karpenter.sh/v1
kind: NodePool
metadata: {name: gpus}
spec:
  disruption: {consolidateAfter: 30s, budgets: [{nodes: "100%"}]}
  template:
    spec:
      nodeClassRef: {group: karpenter.kwok.sh, kind: KWOKNodeClass, name: gpus}
      requirements: [{key: karpenter.sh/capacity-type, operator: In, values: [on-demand]}]
      taints: [{key: nvidia.com/gpu, effect: NoSchedule}]
