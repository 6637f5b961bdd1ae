package freeze

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"

	"github.com/gpupool/gpupool/internal/site/checkpoint/protocol"
)

// NVIDIA's cuda-checkpoint takes a process from running to locked (its CUDA calls block), and then to checkpointed (its
// GPU memory is in host memory). Restore and Unlock reverse these two steps.

// gpuNone is the state of a process that does not use CUDA.
const gpuNone = ""

// checkpoint moves the GPU memory of the processes to host memory. All are locked before the first is copied, so
// that most failures come before any copy. On an error it rolls back.
func (p Processes) checkpoint(ctx context.Context) error {
	if len(p.CheckpointCommand) == 0 {
		return nil
	}
	running, locked, err := p.cudaProcesses(ctx)
	if err == nil && p.GPUs > 1 && len(running)+len(locked) > 1 {
		// Assume that several CUDA processes on several GPUs use NCCL, which needs one GPU per rank. NCCL may be linked
		// statically, so it cannot be detected directly. While one rank is locked, every call on another rank hangs
		// (NVIDIA/cuda-checkpoint issue 30).
		return fmt.Errorf("it runs %d CUDA processes on %d GPUs, "+
			"and the driver cannot checkpoint processes that communicate through NCCL; use --on-idle yield",
			len(running)+len(locked), p.GPUs)
	}
	for i := 0; i < len(running) && err == nil; i++ {
		err = p.runAction(ctx, running[i], protocol.Lock)
	}
	for _, pid := range slices.Concat(locked, running) {
		if err == nil {
			err = p.runAction(ctx, pid, protocol.Checkpoint)
		}
	}
	if err == nil || len(running)+len(locked) == 0 {
		return err
	}
	rollback, done := rollbackContext(ctx)
	defer done()
	return errors.Join(err, p.restore(rollback, nil))
}

// cudaProcesses lists the processes whose GPU memory is still to be moved. A process is already locked if an earlier
// server was killed during a checkpoint.
func (p Processes) cudaProcesses(ctx context.Context) (running, locked []int, err error) {
	for _, pid := range p.List() {
		state, err := p.stateOf(ctx, pid)
		switch {
		case err != nil:
			return running, locked, err
		case state == protocol.Running:
			running = append(running, pid)
		case state == protocol.Locked:
			locked = append(locked, pid)
		case state != gpuNone && state != protocol.Checkpointed:
			return running, locked, unexpectedStateError(pid, state)
		}
	}
	return running, locked, nil
}

func unexpectedStateError(pid int, state string) error {
	return fmt.Errorf("the GPU driver reports process %d as %s, not as running, locked or checkpointed: it may be unusable; cancel the task", pid, state)
}

// restore moves checkpointed memory back to the GPUs and unlocks the processes. remapArgs, from deviceMap, selects
// other GPUs (driver 580 and later). Restoring a process can fail in two ways:
//
//   - The driver refuses to remap it, and no process has resumed yet. All processes are then stopped again, and restore
//     returns ErrCannotMove.
//   - After any other failure, the process stays locked and restore goes on to the next. The driver may have broken the
//     process, and a retry does not help (NVIDIA/cuda-checkpoint issue 44).
func (p Processes) restore(ctx context.Context, remapArgs []string) (err error) {
	if len(p.CheckpointCommand) == 0 {
		return nil
	}
	noneResumed := true
	for _, pid := range p.List() {
		state, stateErr := p.stateOf(ctx, pid)
		switch {
		case stateErr != nil:
			err = errors.Join(err, stateErr)
			continue
		case state == gpuNone, state == protocol.Running:
			continue
		case state == protocol.Checkpointed:
			if e := p.runAction(ctx, pid, protocol.Restore, remapArgs...); e != nil {
				stateAfter, _ := p.stateOf(ctx, pid)
				remapRefused := remapArgs != nil && stateAfter == protocol.Checkpointed
				if noneResumed && remapRefused {
					p.sendStop()
					return fmt.Errorf("%w: %w", ErrCannotMove, e)
				}
				err = errors.Join(err, fmt.Errorf("process %d stays locked and may be unusable: %w", pid, e))
				continue
			}
		case state != protocol.Locked:
			err = errors.Join(err, unexpectedStateError(pid, state))
			continue
		}

		// The process is locked, and its memory is on the GPU.
		noneResumed = false
		err = errors.Join(err, p.runAction(ctx, pid, protocol.Unlock))
	}
	return err
}

// deviceMap returns the arguments that map old GPUs to new ones, or nil if they are the same.
func deviceMap(oldDevices, devices []string) []string {
	if len(oldDevices) != len(devices) || slices.Equal(oldDevices, devices) {
		return nil
	}
	pairs := make([]string, len(oldDevices))
	for i := range oldDevices {
		pairs[i] = oldDevices[i] + "=" + devices[i]
	}
	return []string{"--device-map", strings.Join(pairs, ",")}
}

// Movable reports whether the processes could resume on other GPUs. The driver remaps only existing CUDA state, so
// a CUDA process that starts later would use the old GPU. The only safe case is a single process that has already
// initialized CUDA, which rules out shells, launchers and notebook servers. Call it before Freeze, because a
// stopped process does not answer the driver.
func (p Processes) Movable(ctx context.Context) bool {
	all := p.List()
	if len(p.CheckpointCommand) == 0 || len(all) != 1 {
		return false
	}
	state, err := p.stateOf(ctx, all[0])
	return err == nil && state == protocol.Running
}
