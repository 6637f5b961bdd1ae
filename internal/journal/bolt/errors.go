package bolt

import (
	"errors"
	"fmt"
	"io/fs"
	"runtime/debug"
	"strings"
	"syscall"

	bolterrors "go.etcd.io/bbolt/errors"

	"github.com/gpupool/gpupool/internal/journal"
)

func corrupt(path, detail string, cause error) error {
	return journal.Wrapf(cause, journal.ErrCorrupt,
		"journal %s is damaged: %s. Nothing was changed. Keep a copy of the file, then restore a backup, or start with another --data",
		path, detail)
}

// translate converts a bbolt or system error to a journal.Error. op completes "cannot ... journal".
func translate(path, op string, err error) error {
	switch {
	case err == nil, journal.CodeOf(err) != "":
		return err
	case errors.Is(err, bolterrors.ErrTimeout):
		return journal.Wrapf(err, journal.ErrLocked,
			"journal %s is in use: another gpupool serve has it open. Stop that one, or give another --data", path)
	case isNotBolt(err):
		return corrupt(path, "it is not a bbolt file ("+err.Error()+")", err)
	case errors.Is(err, fs.ErrPermission), errors.Is(err, syscall.EROFS), errors.Is(err, bolterrors.ErrDatabaseReadOnly):
		return journal.Wrapf(err, journal.ErrReadOnly,
			"cannot %s journal %s: it is not writable here (%s). Make it writable for this user, or give another --data", op, path, err)
	case isNoSpace(err):
		return journal.Wrapf(err, journal.ErrFull,
			"cannot %s journal %s: no space is left on the disk. Free some and start again; acknowledged writes are safe", op, path)
	case errors.Is(err, fs.ErrNotExist):
		return journal.Wrapf(err, journal.ErrFailed, "cannot %s journal %s: its directory does not exist", op, path)
	}
	return journal.Wrapf(err, journal.ErrFailed, "cannot %s journal %s: %s", op, path, err)
}

// isNotBolt reports whether err means that the file is not a bbolt database. bbolt has no sentinel error for a file
// that is truncated within its meta pages, so that case is matched by text.
func isNotBolt(err error) bool {
	for _, e := range []error{bolterrors.ErrInvalid, bolterrors.ErrVersionMismatch, bolterrors.ErrChecksum, bolterrors.ErrInvalidMapping} {
		if errors.Is(err, e) {
			return true
		}
	}
	return strings.Contains(err.Error(), "file size too small")
}

// isNoSpace reports whether the disk is full. bbolt does not wrap errors from growing the file, so it matches
// by text.
func isNoSpace(err error) bool {
	for _, e := range []error{syscall.ENOSPC, syscall.EDQUOT, bolterrors.ErrMaxSizeReached} {
		if strings.Contains(err.Error(), e.Error()) {
			return true
		}
	}
	return false
}

// panicError converts a bbolt panic, which indicates a corrupt page, to an error.
func panicError(path, op string, r any) error {
	return corrupt(path, fmt.Sprintf("it cannot be used (%s: %v)", op, r), fmt.Errorf("%v\n%s", r, debug.Stack()))
}
