package secrets

import (
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"strings"
	"time"

	"github.com/gpupool/gpupool/internal/core/work"
)

// A folder that travels with a task lies here, as an archive, from before the task is submitted until it
// has ended. Its name is made up by who sends it and known to nobody else; the task's shell has it.
// Behind a dot stands the tenant who sent it.

// uploads is the folder of the archives; no tenant is called so.
const uploads = ".uploads"

// uploadsWait is how long an archive lies there without a task. One that has a task is read-only.
const uploadsWait = time.Hour

// KeepUpload writes a piece of an archive at a place in it. A piece may come again, and none may be missing.
func (s Store) KeepUpload(name string, at int64, piece []byte) error {
	if s.Dir == "" || !work.SecretName(name) {
		return work.Errorf(work.CodeInvalid, "invalid upload ID %q: expected random letters and digits", name)
	}
	dir := filepath.Join(s.Dir, uploads)
	if err := os.MkdirAll(dir, 0o700); err != nil {
		return fmt.Errorf("cannot store the upload: %w", err)
	}
	f, err := os.OpenFile(filepath.Join(dir, name), os.O_CREATE|os.O_WRONLY, 0o600)
	if err != nil {
		return fmt.Errorf("cannot store the upload: %w", err)
	}
	defer f.Close()
	info, err := f.Stat()
	if err == nil && info.Size() < at {
		return work.Errorf(work.CodeConflict, "the upload has %d bytes, and this chunk begins at %d: send it again from the start", info.Size(), at)
	}
	if err == nil {
		_, err = f.WriteAt(piece, at)
	}
	if err != nil {
		return fmt.Errorf("cannot store the upload: %w", err)
	}
	return nil
}

// Upload opens an archive.
func (s Store) Upload(name string) (*os.File, error) {
	if !work.SecretName(name) {
		return nil, fmt.Errorf("%q is no name of an upload", name)
	}
	f, err := os.Open(filepath.Join(s.Dir, uploads, name))
	if errors.Is(err, fs.ErrNotExist) {
		return nil, errors.New("the task's uploaded directory is no longer on this machine: submit it again")
	}
	return f, err
}

// dropUpload forgets the archive of a shell.
func (s Store) dropUpload(name string) error {
	if !work.SecretName(name) {
		return nil
	}
	s.dropCopy(uploads, name)
	return ignoreMissing(os.Remove(filepath.Join(s.Dir, uploads, name)))
}

// hasTask notes that an archive has one.
func (s Store) hasTask(name string) error {
	return ignoreMissing(os.Chmod(filepath.Join(s.Dir, uploads, name), 0o400))
}

func ignoreMissing(err error) error {
	if errors.Is(err, fs.ErrNotExist) {
		return nil
	}
	return err
}

// Waiting is the bytes of a tenant's archives that have no task.
func (s Store) Waiting(tenant string) (bytes int64) {
	all, _ := os.ReadDir(filepath.Join(s.Dir, uploads)) // there may be none
	for _, x := range all {
		if _, of, _ := strings.Cut(x.Name(), "."); of != tenant {
			continue
		}
		if info, err := x.Info(); err == nil && info.Mode()&0o200 != 0 {
			bytes += info.Size()
		}
	}
	return bytes
}

// DropUploads forgets archives for which no task came in time. Without knowing who is wanted, it leaves those that had one.
func (s Store) DropUploads(wanted map[string]bool) (err error) {
	all, _ := os.ReadDir(filepath.Join(s.Dir, uploads)) // there may be none
	for _, x := range all {
		info, e := x.Info()
		switch {
		case e != nil || wanted == nil && info.Mode()&0o200 == 0:
		case wanted[x.Name()]:
			err = errors.Join(err, s.hasTask(x.Name()))
		case time.Since(info.ModTime()) > uploadsWait:
			err = errors.Join(err, s.dropUpload(x.Name()))
		}
	}
	return err
}
