package runner

// HostMiBPerGPU begins the entry in a model worker's environment that says how much host memory its models can use for each
// GPU. It is no part of the task's request, because a worker also runs with less.
const HostMiBPerGPU = "GPUPOOL_HOST_MIB_PER_GPU="
