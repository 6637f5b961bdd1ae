package apitype

// RejectedPods are the gated pods of one Kubernetes workload that cannot be queued, and so have no task. gpupool
// submits them again as long as they exist.
type RejectedPods struct {
	Tenant    string `json:"tenant"`
	Namespace string `json:"namespace"`
	Name      string `json:"name" doc:"The name that their task would have"`
	Pool      string `json:"pool"`
	Pods      int    `json:"pods"`
	Reason    string `json:"reason"`
}

// RejectedPodsList lists rejected pods by namespace and name.
type RejectedPodsList struct {
	Items []RejectedPods `json:"items" nullable:"false"`
}
