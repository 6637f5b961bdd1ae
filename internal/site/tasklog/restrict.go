package tasklog

import (
	"errors"
	"io"
	"io/fs"
	"os"
	"path/filepath"
	"slices"
	"strconv"

	"github.com/gpupool/gpupool/internal/fsutil"
)

// Many logs can fill a disk although none is long enough to have a middle. The server then restricts the running logs of the
// tenant that has most. Such a log keeps an amount of the disk free at its own expense, down to a stub at each end.

// stubSize is how much of its beginning and of its end a restricted log always keeps.
const stubSize = 1 << 20

// fileRestriction is a symbolic link, which needs no block of the disk. Its target is the bytes to keep free.
const fileRestriction = ".keep-free"

// Restrict makes the writer of a log keep that many bytes of the disk free. 0 lifts the restriction.
func Restrict(dir string, keepFree int64) error {
	if restrictionOf(dir) == keepFree {
		return nil
	}
	path := filepath.Join(dir, fileRestriction)
	err := os.RemoveAll(path)
	if err == nil && keepFree > 0 {
		err = os.Symlink(strconv.FormatInt(keepFree, 10), path)
	}
	return ignoreMissing(err)
}

func restrictionOf(dir string) (keepFree int64) {
	text, _ := os.Readlink(filepath.Join(dir, fileRestriction)) // Most logs have none.
	keepFree, _ = strconv.ParseInt(text, 10, 64)
	return keepFree
}

// Size returns the bytes of output that a log has.
func Size(dir string) (sum int64) {
	all, _ := segments(dir) // What cannot be listed counts as nothing.
	for _, s := range all {
		sum += s.size()
	}
	return sum
}

// CutToStubs is Shorten for a log of any length. It spares the newest segment, and what a foreground reader has yet to read.
func CutToStubs(dir string, enough func() bool) error {
	all, _ := segments(dir) // What cannot be listed cannot be deleted either.
	if len(all) < 2 || all[0].isLegacy || enough() {
		return nil
	}
	last := len(all) - 1
	for kept := all[last].size(); last > 0 && kept < stubSize; kept += all[last].size() {
		last--
	}
	if reading := slices.IndexFunc(all, segment.inUse); reading >= 0 {
		last = min(last, reading)
	}
	if last == 0 {
		return nil
	}
	if err := shorten(all[1:last], enough); err != nil || enough() || all[0].size() <= stubSize {
		return err
	}
	return ignoreMissing(all[0].keepStub())
}

// keepStub drops all but the beginning of a segment. It replaces the file, because a backup may be copying it.
func (s segment) keepStub() error {
	f, err := os.Open(s.path)
	if err != nil {
		return err
	}
	defer f.Close()
	err = fsutil.Replace(s.path, 0o600, func(w io.Writer) error {
		_, err := io.CopyN(w, f, stubSize)
		return err
	})
	if err != nil { // The disk has no room for the copy.
		return os.Truncate(s.path, stubSize)
	}
	return nil
}

// ignoreMissing hides the error of a log whose task has just been removed.
func ignoreMissing(err error) error {
	if errors.Is(err, fs.ErrNotExist) {
		return nil
	}
	return err
}
