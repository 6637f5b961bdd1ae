package proc

// A container that a model worker starts through Docker descends from the daemon. These marks tie it to the worker.
const (
	// WorkerVariable identifies a worker on its machine, as TASK.EPOCH.MEMBER-SERVER. Its containers have the same
	// variable, and a label of that name.
	WorkerVariable = "GPUPOOL_WORKER"

	// WorkerMount, followed by that value, is an empty mount in each such container. Unlike a process's environment,
	// its mounts can be read by every user, and are not overwritten when it sets its title.
	WorkerMount = "/.gpupool-worker/"
)
