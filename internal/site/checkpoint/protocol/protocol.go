// Package protocol names the command line through which the server checkpoints GPU memory:
//
//	COMMAND --get-state --pid N        prints the state of a process
//	COMMAND --action ACTION --pid N    with --timeout MS for a lock, --device-map OLD=NEW,... for a restore
//
// This is the command line of NVIDIA's cuda-checkpoint, so the setting elastic.gpu_checkpoint can select that tool
// instead of our own (package cudahelper). Only ours has --probe. The command runs as the server's user.
//
// Do not change this protocol. NVIDIA's tool defines it, and servers run the helper from their own
// executable's path, so after an upgrade an old server may call a new helper. A checkpointed process also outlives an
// upgrade, but the GPU driver keeps its state, so a later release only has to query it.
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
	// ExitFailed means that the action failed. For --get-state it means that the process uses no GPU.
	ExitFailed = 1
	// ExitUsage means invalid arguments. A Go program also exits with it when a library crashes.
	ExitUsage = 2
	// ExitRefused means that the action is not possible on this machine or for this process (EX_UNAVAILABLE).
	ExitRefused = 69
)
