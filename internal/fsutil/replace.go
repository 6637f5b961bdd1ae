// Package fsutil locks files and replaces them atomically: a reader, or the server after a crash, finds
// the old content or the new one, and never a part. A replacement costs one rename and two fsyncs.
package fsutil

import (
	"cmp"
	"io"
	"io/fs"
	"os"
	"path/filepath"
)

// WriteFile atomically replaces the file at path with data. See [Replace].
func WriteFile(path string, data []byte, mode fs.FileMode) error {
	return Replace(path, mode, func(w io.Writer) error {
		_, err := w.Write(data)
		return err
	})
}

// Replace atomically and durably replaces the file at path with what write produces. The umask does
// not apply to mode. Until then the content is in ".NAME-*" beside it, which only its owner can read
// and which is removed if anything fails.
func Replace(path string, mode fs.FileMode, write func(io.Writer) error) error {
	dir := filepath.Dir(path)
	f, err := os.CreateTemp(dir, "."+filepath.Base(path)+"-*")
	if err != nil {
		return err
	}
	defer os.Remove(f.Name()) //nolint:errcheck // After the rename there is nothing to remove.
	if err = write(f); err == nil {
		err = cmp.Or(f.Chmod(mode), f.Sync())
	}
	if err := cmp.Or(err, f.Close()); err != nil {
		return err
	}
	if err := os.Rename(f.Name(), path); err != nil {
		return err
	}
	return SyncDir(dir)
}

// SyncDir makes the names in a directory durable.
func SyncDir(dir string) error {
	d, err := os.Open(dir)
	if err != nil {
		return err
	}
	return cmp.Or(d.Sync(), d.Close())
}

// Publish writes data to a private temporary file, syncs it, and moves it to path with move: os.Rename replaces an
// existing file, and os.Link fails if there is one. Unlike [WriteFile], it does not sync the directory.
func Publish(path string, data []byte, move func(from, to string) error) error {
	f, err := os.CreateTemp(filepath.Dir(path), ".new-*")
	if err != nil {
		return err
	}
	defer os.Remove(f.Name()) //nolint:errcheck // After a rename there is nothing to remove.
	_, err = f.Write(data)
	if err := cmp.Or(err, f.Sync(), f.Close()); err != nil {
		return err
	}
	return move(f.Name(), path)
}
