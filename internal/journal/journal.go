// Package journal defines the server's durable storage: an append-only log of opaque records, and the latest
// snapshot, which replaces a prefix of that log.
//
// An Append is one durable write, however many records it has. Load reads the snapshot and the records after it.
package journal

import (
	"context"
	"errors"
	"fmt"
	"time"
)

// Journal is an ordered log of records. There is a single appender, but Snapshot may run concurrently with it.
// Every implementation must pass journaltest.Run.
type Journal interface {
	// Append stores the records atomically and durably, and returns the sequence number of the last. Sequence
	// numbers start at 1.
	Append(ctx context.Context, records [][]byte) (last uint64, err error)

	// Snapshot stores the state as of record seq, and deletes the previous snapshot and the records up to seq. If
	// it fails, nothing is deleted. It returns ErrSequence if seq is after the last record or before the stored
	// snapshot.
	Snapshot(ctx context.Context, seq uint64, state []byte) error

	// Load calls snapshot with the latest snapshot, if any, and then record for each later record, in order. It
	// stops at the first error from a callback and returns it. Callbacks must not modify or retain the bytes, or
	// call the journal.
	Load(ctx context.Context, snapshot, record func(seq uint64, b []byte) error) error

	// Close releases the store. It deletes nothing.
	Close() error
}

// Restorer is a Journal that can be initialized from another journal's snapshot. Every implementation must pass
// journaltest.RunRestore.
type Restorer interface {
	// Restore stores the state as of record seq, so that the next record is seq+1. It returns ErrSequence unless
	// the journal is empty.
	Restore(ctx context.Context, seq uint64, state []byte) error
}

// ImportMarker is a Restorer that other servers may open during an import.
type ImportMarker interface {
	// SetImportComplete marks the start (false) or the end (true) of an import. In between, no other server can
	// become leader.
	SetImportComplete(ctx context.Context, complete bool) error
}

// Shared is a Journal that several servers have open at once. Only the leader may write: the store itself rejects
// writes from any other server with ErrDeposed, including delayed writes from a former leader.
// redis/shared_test.go tests this contract.
type Shared interface {
	// Campaign blocks until this server is the leader, and advertises url to the others. The channel is closed as soon
	// as leadership is lost or in doubt; call Campaign again to regain it. Campaign does not retry after ErrBehind or
	// ErrWrongSite.
	Campaign(ctx context.Context, url string) (lost <-chan struct{}, err error)

	// Resign releases leadership, so that another server need not wait for the lease to expire.
	Resign(ctx context.Context) error

	// Status reads the current leader and the last sequence number from the store.
	Status(ctx context.Context) (Status, error)

	// Follow calls record for each record after the given one, until ctx is done or a callback fails. If the next
	// record was compacted, or the log has diverged from the records already delivered, it calls reset with the
	// latest snapshot (0 and nil if there is none) and continues from there. It retries while the store is
	// unavailable.
	Follow(ctx context.Context, after uint64, reset, record func(seq uint64, b []byte) error) error
}

// RepairLeases is the number of lease periods for which a server waits for another to restore the writes that a Shared
// journal has lost. Load returns ErrBehind meanwhile. After that, so do Campaign and Follow.
const RepairLeases = 6

// Files is the part of a Shared journal that stores small files for the next leader. They are kept out of the log
// because they are secret or must be deletable. Only the leader may write.
type Files interface {
	// PutFile stores a file as durably as a record. With a ttl it expires, and is not listed.
	PutFile(ctx context.Context, name string, b []byte, ttl time.Duration) error

	// RemoveFile removes a file. With tombstone, its name stays listed as removed.
	RemoveFile(ctx context.Context, name string, tombstone bool) error

	// File returns a file, or fs.ErrNotExist.
	File(ctx context.Context, name string) ([]byte, error)

	// ListFiles returns the names of all files, with false for tombstones.
	ListFiles(ctx context.Context) (map[string]bool, error)
}

// Tool is the URL of a leader that is no server, and only imports, restores or compacts the journal.
const Tool = "gpupool-journal"

// Status describes a shared journal.
type Status struct {
	Leader string // the leader's URL; empty if there is no leader
	Self   bool   // this server is the leader
	Last   uint64 // sequence number of the last record

	HasStandby   bool // no other server leads, but one is campaigning and would take over at once
	SiteMismatch bool // the journal's tasks run on another host or cluster, so this server must not become leader
}

// Code classifies a journal error.
type Code string

// The codes of journal errors.
const (
	ErrLocked    Code = "journal_locked"   // another process has it open
	ErrReadOnly  Code = "journal_readonly" // the store is not writable
	ErrCorrupt   Code = "journal_corrupt"  // the stored data is malformed or fails its checksum
	ErrVersion   Code = "journal_version"  // written by a newer gpupool
	ErrFull      Code = "journal_full"     // no space left
	ErrClosed    Code = "journal_closed"   // used after Close
	ErrSequence  Code = "journal_sequence" // the sequence number does not match the stored records
	ErrFailed    Code = "journal_failed"   // any other failure of the store
	ErrDeposed   Code = "journal_deposed"  // this server is not the leader
	ErrBehind    Code = "journal_behind"   // the store has lost records that were acknowledged
	ErrWrongSite Code = "journal_site"     // the journal's tasks run on another host or cluster (site) than this server manages
)

// Error is the error type of all journals. A write that failed while committing, or with ErrDeposed, may still
// have been stored; the next Load shows whether it was.
type Error struct {
	Code Code
	Msg  string // the complete message, including the remedy
	Err  error  // the cause; may be nil
}

func (e *Error) Error() string { return e.Msg }

func (e *Error) Unwrap() error { return e.Err }

// Errorf returns an Error with a formatted message.
func (code Code) Errorf(format string, args ...any) error {
	return Wrapf(nil, code, format, args...)
}

// Wrapf is like Errorf, and also records a cause, which it does not add to the message.
func Wrapf(cause error, code Code, format string, args ...any) error {
	return &Error{Code: code, Msg: fmt.Sprintf(format, args...), Err: cause}
}

// CodeOf returns the code of the first Error in err's chain, or "" if there is none.
func CodeOf(err error) Code {
	if e, ok := errors.AsType[*Error](err); ok {
		return e.Code
	}
	return ""
}
