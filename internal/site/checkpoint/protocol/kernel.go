package protocol

// KernelFlag makes the helper the task of gpupool doctor --run. It holds KernelMiB on its GPU, runs a kernel over them at
// once and after each SIGUSR1, and prints a KernelResult each time. Its one argument is a number of MiB that it tries
// to allocate first, to test a memory cap, or 0.
const KernelFlag = "--kernel"

// KernelMiB fits into a quarter of every supported GPU.
const KernelMiB = 256

// KernelResult is a line of JSON. It names no UUID, so that it can go into a report.
type KernelResult struct {
	Error  string `json:"error,omitempty"`
	Runs   uint32 `json:"runs"` // of the kernel in this process
	SMs    int32  `json:"sms"`
	Capped bool   `json:"capped"` // the trial allocation was refused
}
