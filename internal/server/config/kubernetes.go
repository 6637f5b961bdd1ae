package config

// Kubernetes configures scheduling on a cluster.
type Kubernetes struct {
	Serve            bool   `yaml:"serve" default:"false" doc:"Schedule the GPUs of a cluster instead of this machine's. Its pools allocate GPUs and MIG instances as the cluster advertises them, and apply no back-pressure, because the pods already exist."`
	Kubeconfig       string `yaml:"kubeconfig" default:"" doc:"Path of the kubeconfig. Empty: $KUBECONFIG or ~/.kube/config, or the in-cluster configuration."`
	Namespace        string `yaml:"namespace" default:"" doc:"Namespace for the pods of tasks. Empty: the kubeconfig's, or gpupool's own inside the cluster."`
	Webhook          string `yaml:"webhook" default:"" doc:"HOST:PORT on which a server outside the cluster serves the admission webhook. The API server must be able to reach it. Empty: a free port of the address that routes to the API server."`
	Image            string `yaml:"image" default:"" doc:"Default image for tasks. Empty: tasks without an image are rejected."`
	MaxAutoscaleGPUs int    `yaml:"autoscale" default:"256" range:"0..1000000" doc:"Most GPUs that queued pods may request from a cluster autoscaler at once, rounded up to a whole gang. 0: queued pods trigger no scale-up."`
	ExactDevices     bool   `yaml:"exact_devices" default:"false" doc:"For clusters whose GPUs all come from NVIDIA's DRA driver: gpupool chooses each whole GPU, not only its node. If the driver creates MIG instances on demand, gpupool then packs them."`
	SharedHome       bool   `yaml:"shared_home" default:"false" doc:"The nodes share users and home directories: tasks without an image run in the node's file system as the submitting user. Requires a server that runs as root. image then only needs sh and chroot; empty: busybox."`

	PodTemplate  string   `yaml:"pod_template" default:"" doc:"Path of a YAML file with a pod's metadata and spec, into which the pods of model workers are merged: for volumes, Secrets and resources. Its first container is the worker's."`
	StartTimeout Duration `yaml:"start_timeout" default:"5m" range:"1s..24h" doc:"How long a task may hold GPUs before all its pods run, while other tasks are queued. It is then requeued with back-off, and its next attempt has twice as long. A pod that is being created has six times as long, and one that Kubernetes cannot schedule or create has a tenth of it. A running init container counts as started."`

	RunTenants []string    `yaml:"run_tenants,omitempty" example:"[research]" doc:"Tenants whose tokens may submit tasks, as with gpupool run. Those pods run in gpupool's namespace, outside the tenant's own Pod Security level, ResourceQuota and NetworkPolicies. Admins, operators and this machine's users always may, and with shared_home anyone may submit a task without an image."`
	Tolerate   []string    `yaml:"tolerate,omitempty" example:"[sku]" doc:"Taint keys that GPU nodes may have. Every pod that gpupool places tolerates them. Nodes with taints other than these, nvidia.com/gpu and gpupool.dev/managed are not used."`
	Neighbours []Neighbour `yaml:"neighbours,omitempty" example:"[{name: south, kubeconfig: /etc/gpupool/south.kubeconfig, namespaces: [research]}]" doc:"Other clusters on whose idle GPUs queued jobs may run."`
}

// Neighbour is another cluster to which queued jobs may overflow.
type Neighbour struct {
	Name       string   `yaml:"name" doc:"Name, without spaces."`
	Kubeconfig string   `yaml:"kubeconfig" doc:"Kubeconfig with the cluster's address, credentials and namespace."`
	Namespaces []string `yaml:"namespaces" doc:"Namespaces whose jobs may be copied there, with their full manifests."`
	Lease      Duration `yaml:"lease,omitempty" range:"10s..24h" doc:"How long a job keeps running there without contact with this cluster. It restarts here only after that. Default: 5m."`
}
