// Package nvidia is the driver for the NVIDIA GPUs of this machine. It discovers them, probes their capabilities,
// creates MIG instances, shares GPUs by MPS or time-slicing, and monitors their utilization and health. See
// docs/nvidia.md and ADR 11.
//
// It runs in the server, normally as root, and uses no cgo. Every NVML call goes to a helper process (package
// nvmlhelper), which helper.go starts and restarts. The driver makes the decisions, and writes a record of each part
// (the GPU slices of one task member) to disk before it modifies the hardware.
//
// CreateSlices and Free query only the GPUs of their part. Observe and Usage query every GPU, concurrently.
package nvidia
