// Package tokenlog keeps a second record of the changes to tokens, in a file that a restore leaves in place. So a token that
// was revoked or rotated after a backup does not come back with it, even if the journal is lost.
//
// Each change appends and syncs one line, which has hashes and no secret. Only a restore reads the file.
package tokenlog

import (
	"bytes"
	"encoding/json"
	"errors"
	"log/slog"
	"os"
	"path/filepath"
	"slices"
	"time"

	"github.com/gpupool/gpupool/internal/core/engine"
	"github.com/gpupool/gpupool/internal/core/work"
	"github.com/gpupool/gpupool/internal/fsutil"
	"github.com/gpupool/gpupool/internal/server/loop"
)

// line has one of its fields.
type line struct {
	Began   time.Time   `json:"began,omitzero"` // the file has all changes since then
	Set     *work.Token `json:"set,omitempty"`
	Revoked string      `json:"revoked,omitempty"` // an ID
}

// Log is a loop.Watcher that appends to the file. It can block, so it needs a loop.AsyncWatcher.
type Log struct {
	path    string
	log     *slog.Logger
	pending []line // not yet stored, as on a full disk
	failed  bool   // the last write
}

// Open begins the file if it is missing.
func Open(path string, log *slog.Logger) *Log {
	l := &Log{path: path, log: log}
	if info, err := os.Stat(path); err != nil || info.Size() == 0 {
		l.pending = []line{{Began: time.Now()}}
		l.flush()
		_ = fsutil.SyncDir(filepath.Dir(path)) // flush has reported a disk that fails.
	}
	return l
}

// Commit implements loop.Watcher.
func (l *Log) Commit(c loop.Commit) {
	for _, ev := range c.Events {
		switch f := ev.Fact.(type) {
		case engine.TokenSet:
			l.pending = append(l.pending, line{Set: &f.Token})
		case engine.TokenRemoved:
			l.pending = append(l.pending, line{Revoked: f.ID})
		}
	}
	l.flush()
}

// Published implements loop.Watcher. It tries a failed write again.
func (l *Log) Published(*loop.View) { l.flush() }

func (l *Log) flush() {
	if len(l.pending) == 0 {
		return
	}
	err := appendLines(l.path, l.pending)
	if err == nil {
		l.pending = nil
	} else if !l.failed {
		l.log.Warn("cannot record changes of tokens beside the journal; the server keeps trying", "file", l.path, "err", err)
	}
	l.failed = err != nil
}

// appendLines begins each line with a newline, so that one that was cut short does not damage the next.
func appendLines(path string, lines []line) error {
	var b []byte
	for _, l := range lines {
		text, err := json.Marshal(l)
		if err != nil {
			return err
		}
		b = append(append(b, '\n'), text...)
	}
	f, err := os.OpenFile(path, os.O_CREATE|os.O_WRONLY|os.O_APPEND, 0o600)
	if err != nil {
		return err
	}
	_, err = f.Write(b)
	return errors.Join(err, f.Sync(), f.Close())
}

// Changes is what the file says of each token.
type Changes struct {
	began time.Time
	last  map[string]*work.Token // by ID; nil if it was revoked
}

// Read reads the file, and skips lines that are damaged. A missing file has no changes, and covers no time.
func Read(path string) Changes {
	c := Changes{last: map[string]*work.Token{}}
	b, _ := os.ReadFile(path)
	for text := range bytes.Lines(b) {
		var l line
		switch {
		case json.Unmarshal(text, &l) != nil:
		case l.Set != nil:
			c.last[l.Set.ID] = l.Set
		case l.Revoked != "":
			c.last[l.Revoked] = nil
		case c.began.IsZero():
			c.began = l.Began
		}
	}
	return c
}

// Covers reports whether the file has all changes since a time.
func (c Changes) Covers(since time.Time) bool { return !c.began.IsZero() && !c.began.After(since) }

// Apply returns the tokens without those that were revoked, and with the secrets of later rotations.
func (c Changes) Apply(tokens []work.Token) []work.Token {
	tokens = slices.DeleteFunc(slices.Clone(tokens), func(t work.Token) bool {
		last, isKnown := c.last[t.ID]
		return isKnown && last == nil
	})
	for i, t := range tokens {
		// With high availability, this server may have been down during a rotation that the tokens already have.
		if last := c.last[t.ID]; last != nil && last.Rotated >= t.Rotated {
			tokens[i] = *last
		}
	}
	return tokens
}
