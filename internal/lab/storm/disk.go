package storm

import (
	"context"
	"errors"

	"github.com/gpupool/gpupool/internal/journal/memory"
)

// diskFault is the failure to inject into the next journal write.
type diskFault uint8

const (
	diskOK          diskFault = iota
	appendRefused             // nothing is stored, and Append fails
	appendReplyLost           // everything is stored, but Append fails
	appendTorn                // a partial write, which a journal must discard
	snapshotFailed            // the append is stored, the next snapshot fails
	diskFaultCount  = iota
)

var diskFaultNames = [diskFaultCount]Fault{"", "append_refused", "append_reply_lost", "append_torn", "snapshot_failed"}

var errDisk = errors.New("the disk failed")

// disk is a journal that can fail in every way that the interface allows. It keeps recent records for the checks.
type disk struct {
	*memory.Journal
	nextFault  diskFault
	lastAppend [][]byte // whether or not it was stored
	unchecked  [][]byte // stored since the last checkAppend
}

// Append implements journal.Journal.
func (d *disk) Append(ctx context.Context, records [][]byte) (uint64, error) {
	d.lastAppend = records
	fault := d.nextFault
	if fault != snapshotFailed {
		d.nextFault = diskOK
	}
	if fault == appendRefused || fault == appendTorn { // a journal discards a torn append when it loads
		return 0, errDisk
	}
	d.unchecked = append(d.unchecked, records...)
	seq, err := d.Journal.Append(ctx, records)
	if err == nil && fault == appendReplyLost {
		return 0, errDisk
	}
	return seq, err
}

// Snapshot implements journal.Journal.
func (d *disk) Snapshot(ctx context.Context, seq uint64, state []byte) error {
	if d.nextFault == snapshotFailed {
		d.nextFault = diskOK
		return errDisk
	}
	return d.Journal.Snapshot(ctx, seq, state)
}

// Load implements journal.Journal. It clears any pending fault.
func (d *disk) Load(ctx context.Context, snapshot, record func(uint64, []byte) error) error {
	d.nextFault = diskOK
	return d.Journal.Load(ctx, snapshot, record)
}
