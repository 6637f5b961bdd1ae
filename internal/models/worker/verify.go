package worker

// findings is what a worker has learned about its commands and its GPUs. The zero value is ready for use.
type findings struct{}
