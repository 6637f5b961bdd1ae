package protocol

// KernelFlag makes the checkpoint helper run the GPU self-test of gpupool doctor --run. The helper allocates KernelMiB
// on its GPU, runs a CUDA kernel over that memory at start-up and after each SIGUSR1, and prints a KernelResult each
// time. The flag's argument is a size in MiB to try allocating first, to test a memory cap; 0 skips that trial.
const KernelFlag = "--kernel"

// KernelMiB is the GPU memory that the self-test allocates. It fits into a quarter of every supported GPU.
const KernelMiB = 256

// KernelResult is one line of the self-test's JSON output. It contains no GPU UUID, so that it can be shared in a
// report.
type KernelResult struct {
	Error  string `json:"error,omitempty"`
	Runs   uint32 `json:"runs"` // how many times this process has run the kernel
	SMs    int32  `json:"sms"`
	Capped bool   `json:"capped"` // the trial allocation was refused
}
