package runner

// HostMiBPerGPUEnvPrefix is the prefix of the environment entry that gives a model worker its host memory budget for
// each GPU. The budget is not part of the task's request, because a worker can also run with less.
const HostMiBPerGPUEnvPrefix = "GPUPOOL_HOST_MIB_PER_GPU="
