package nvidia

import "github.com/gpupool/gpupool/internal/core/gpu"

// errorPolicy describes an XID or a recovery action, and gpupool's response.
type errorPolicy struct {
	description string
	verdict     gpu.Verdict // whether to cordon the GPU, drain it or mark it broken; VerdictNone keeps it in service
	appFault    bool        // the error is reported to the affected task
	hostWide    bool        // all other GPUs of the machine are cordoned too
	remedy      remedy
}

// remedy is the way to repair a drained GPU.
type remedy int

const (
	remedyNone remedy = iota
	remedyReset
	remedyReboot
	remedyReplace
)

// drainAndReset is the policy for an error after which tasks must leave the GPU, so that it can be reset.
func drainAndReset(description string) errorPolicy {
	return errorPolicy{description: description, verdict: gpu.VerdictDrain, remedy: remedyReset}
}

// cordonAndReset is the policy for an error whose reset can wait for the running tasks to end.
func cordonAndReset(description string) errorPolicy {
	return errorPolicy{description: description, verdict: gpu.VerdictCordon, remedy: remedyReset}
}

var nvlinkError = cordonAndReset("NVLink error")

// xids maps the advice in NVIDIA's XID catalogue (docs.nvidia.com/deploy/xid-errors) to verdicts. Application
// errors (13, 31, 43, 45, 68, 109) do not affect a GPU's health; NVIDIA's Kubernetes device plugin ignores the
// same ones. Unlisted XIDs are only counted and logged. No entry has been verified on hardware.
var xids = map[int]errorPolicy{
	13: {description: "graphics engine exception", appFault: true},
	31: {description: "GPU memory page fault", appFault: true},
	43: {description: "the GPU stopped processing for a program", appFault: true},
	45: {description: "preemptive cleanup after an earlier error", appFault: true},
	68: {description: "video decoder exception", appFault: true},
	// The catalogue advises a reset for 109, but NVIDIA's device plugin counts it as an application
	// error (internal/rm/health.go). If a reset is needed, the driver's recovery action says so.
	109: {description: "context switch timeout", appFault: true},

	48:  drainAndReset("double-bit ECC error"),
	95:  drainAndReset("uncontained ECC error"),
	171: drainAndReset("uncorrectable DRAM error"),
	172: drainAndReset("uncorrectable SRAM error"),
	94:  {description: "contained ECC error", verdict: gpu.VerdictCordon, appFault: true, remedy: remedyReset},
	63:  cordonAndReset("a memory row remapping is pending"),
	64:  {description: "memory row remapping failed", verdict: gpu.VerdictCordon, remedy: remedyReplace},

	74:  nvlinkError,
	144: nvlinkError,
	145: nvlinkError,
	146: nvlinkError,
	147: nvlinkError,
	148: nvlinkError,
	149: nvlinkError,
	150: nvlinkError,

	46:  drainAndReset("the GPU stopped processing"),
	62:  drainAndReset("internal micro-controller halt"),
	110: drainAndReset("security fault"),
	119: drainAndReset("GSP RPC timeout"),
	120: drainAndReset("GSP error"),
	136: drainAndReset("link training failed"),
	140: drainAndReset("unrecovered ECC error"),
	143: drainAndReset("GPU initialisation failed"),
	155: drainAndReset("NVLink software error"),
	156: drainAndReset("resource retirement"),
	158: drainAndReset("fatal timeout"),

	79:  {description: "the GPU has fallen off the bus", verdict: gpu.VerdictBroken, hostWide: true, remedy: remedyReboot},
	151: {description: "key rotation error", verdict: gpu.VerdictCordon, hostWide: true, remedy: remedyReboot},

	92:  {description: "many single-bit ECC errors"},
	121: {description: "C2C link error"},
	154: {description: "the GPU's recovery action changed"}, // The action itself is in GPUState.RecoveryAction.
	157: {description: "resource retirement failed"},
	160: {description: "channel retirement"},
	161: {description: "channel retirement failed"},
}

// recoveryActions maps the values of NVML's field 230, the GPU recovery action, to verdicts.
var recoveryActions = map[int]errorPolicy{
	1: drainAndReset("the driver requests a GPU reset"),
	2: {description: "the driver requests a reboot", verdict: gpu.VerdictDrain, hostWide: true, remedy: remedyReboot},
	3: cordonAndReset("the driver requests draining peer-to-peer traffic"),
	// This follows a contained error, for which the driver stops only the affected work. The rest may finish.
	4: cordonAndReset("the driver requests a drain and reset"),
	5: {description: "the driver requests recovery of the IMEX domain", verdict: gpu.VerdictCordon, remedy: remedyNone},
	6: drainAndReset("the driver requests a bus reset"),
	7: {description: "the driver requests a system reboot", verdict: gpu.VerdictDrain, hostWide: true, remedy: remedyReboot},
}
