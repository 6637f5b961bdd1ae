package redis

import (
	"context"
	"errors"
	"fmt"
	"io"
	"net"
	"slices"
	"strings"

	"github.com/redis/go-redis/v9"

	"github.com/gpupool/gpupool/internal/journal"
)

// transientError marks an error as retryable.
type transientError struct{ err error }

func (t *transientError) Error() string { return fmt.Sprint(t.err) }

func (t *transientError) Unwrap() error { return t.err }

// isTransient reports whether err is a connection error, or comes from a Redis that is starting, stopping or failing
// over.
func isTransient(err error) bool {
	var marked *transientError
	var network net.Error
	switch {
	case errors.As(err, &marked), errors.As(err, &network), errors.Is(err, io.EOF), errors.Is(err, io.ErrUnexpectedEOF),
		errors.Is(err, context.DeadlineExceeded), errors.Is(err, redis.ErrPoolTimeout), errors.Is(err, net.ErrClosed):
		return true
	case errors.Is(err, context.Canceled):
		return false
	}
	prefixes := []string{
		"LOADING", "READONLY", "MASTERDOWN", "CLUSTERDOWN", "TRYAGAIN", "MOVED", "ASK ", "NOREPLICAS", "BUSY", "UNBLOCKED",
		"redis: all sentinels", "redis: connection pool", "redis: no master", "redis: nil",
		"redis: cluster ", "redis: CLUSTER ", // Whatever the client finds wrong with a Cluster's topology, a failover may fix.
		"ERR max number of clients",
	}
	return slices.ContainsFunc(prefixes, func(p string) bool { return strings.HasPrefix(err.Error(), p) })
}

// translate converts a Redis error to a journal.Error. op completes "cannot ... journal".
func (j *Journal) translate(op string, err error) error {
	if err == nil || journal.CodeOf(err) != "" || errors.Is(err, context.Canceled) {
		return err
	}
	code, msg := journal.ErrFailed, err.Error()
	switch {
	case strings.HasPrefix(msg, "OOM"):
		code = journal.ErrFull
		msg = "its memory is full (" + msg + "). Raise its maxmemory; acknowledged writes are safe"
	case strings.HasPrefix(msg, "MISCONF"):
		code = journal.ErrFull
		msg = "it cannot write to its disk (" + msg + "). Free some space there; acknowledged writes are safe"
	case strings.HasPrefix(msg, "NOAUTH"), strings.HasPrefix(msg, "WRONGPASS"):
		msg += ". Check the user in the address and the password file"
	case strings.HasPrefix(msg, "NOPERM"):
		msg += ". docs/operations.md lists the required permissions"
	case isTransient(err):
		msg += ". Is it running, and the address right?"
	}
	return journal.Wrapf(err, code, "cannot %s journal %s: %s", op, j.name, msg)
}

func (j *Journal) deposed(reason string, cause error) error {
	if cause != nil {
		reason += " (" + cause.Error() + ")"
	}
	return journal.Wrapf(cause, journal.ErrDeposed, "journal %s rejects writes from this server: %s", j.name, reason)
}

func (j *Journal) corrupt(format string, args ...any) error {
	return journal.ErrCorrupt.Errorf(
		"journal %s is damaged: %s. Nothing was changed. Keep a copy of the Redis data, then restore a backup (docs/operations.md)",
		j.name, fmt.Sprintf(format, args...))
}
