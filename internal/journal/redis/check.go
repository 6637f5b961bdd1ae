package redis

import (
	"context"
	"errors"
	"fmt"
)

// These are in the chain of the error for a Redis that is unfit for a journal.
var (
	ErrOpenToStrangers = errors.New("open to strangers")
	ErrForgetful       = errors.New("can forget the journal")

	// ErrTolerated accompanies one of them if servers start nevertheless, because the journal is there already.
	ErrTolerated = errors.New("tolerated")
)

// IsUnfit reports whether an error is a verdict on Redis, rather than a failure to reach one.
func IsUnfit(err error) bool {
	return errors.Is(err, ErrOpenToStrangers) || errors.Is(err, ErrForgetful)
}

// Check fails if Redis answers strangers over TCP, or, with Options.RefuseForgetful, if it can forget the journal. Unlike
// Open, it does not wait for Redis.
func Check(ctx context.Context, o Options) error {
	j, err := newJournal(o)
	if err != nil {
		return err
	}
	defer j.client.Close()
	if err = j.checkClosed(ctx); err == nil && o.RefuseForgetful {
		err = j.checkDurable(ctx)
	}
	return j.translate("check", err)
}

// tolerateIfBegun adds ErrTolerated to a verdict, unless the journal has yet to begin. Stopping the servers of an existing
// journal would cause the outage that the checks are there to prevent.
func (j *Journal) tolerateIfBegun(ctx context.Context, verdict error) error {
	if j.currentWatermark().records.seq == 0 { // Otherwise Redis may have lost the journal, and this server may restore it.
		if m, err := j.readMetadata(ctx); err != nil {
			return err
		} else if m.lastSeq == 0 {
			return verdict
		}
	}
	return fmt.Errorf("%w (it is %w only because the journal is there already)", verdict, ErrTolerated)
}

// logIfTolerated returns the error of a check, unless that stops no server.
func (j *Journal) logIfTolerated(err error) error {
	if errors.Is(err, ErrTolerated) {
		j.opts.Log.Error("Redis is unfit for the journal", "err", err)
		return nil
	}
	return err
}
