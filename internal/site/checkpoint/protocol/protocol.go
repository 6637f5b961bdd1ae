// Package protocol names the command line through which the server checkpoints GPU memory:
//
//	COMMAND --get-state --pid N        prints the state of a process
//	COMMAND --action ACTION --pid N    with --timeout MS for a lock, --device-map OLD=NEW,... for a restore
//
// It is that of NVIDIA's cuda-checkpoint, which elastic.gpu_checkpoint may name in place of package
// cudahelper. Only the latter has --probe and --held-mib. Both sides run as the server's user.
//
// Nothing here may change. NVIDIA's tool defines it, and a server of any release, from 0.2.0 on, runs
// the binary at its own path, which an upgrade may have replaced. A parked process also outlives an
// upgrade, but its state is kept by the GPU driver, so a later release only has to ask for it.
package protocol

// The actions, in the order in which a process goes through them.
const (
	Lock       = "lock"       // wait for running kernels, and block further CUDA calls
	Checkpoint = "checkpoint" // move GPU memory to host memory
	Restore    = "restore"    // move it back
	Unlock     = "unlock"     // let CUDA calls continue
)

// The states between the actions. The driver has others, in which a process is not usable.
const (
	Running      = "running"
	Locked       = "locked"
	Checkpointed = "checkpointed"
)

// The exit codes other than 0.
const (
	// ExitFailed means that the action failed or, of --get-state, that the process uses no GPU.
	ExitFailed = 1
	// ExitUsage means invalid arguments. A Go program also exits with it when a library crashes.
	ExitUsage = 2
	// ExitRefused means that it cannot be done on this machine, or to this process (EX_UNAVAILABLE).
	ExitRefused = 69
)
