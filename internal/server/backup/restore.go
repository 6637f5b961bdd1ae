package backup

import (
	"bufio"
	"context"
	"errors"
	"fmt"
	"io/fs"
	"net/http"
	"os"
	"path/filepath"
	"slices"
	"syscall"
	"time"

	"github.com/gpupool/gpupool/internal/core/engine"
	"github.com/gpupool/gpupool/internal/fsutil"
	"github.com/gpupool/gpupool/internal/server/audit"
	"github.com/gpupool/gpupool/internal/server/datadir"
)

// unfinishedName is a marker file that exists while a restore is replacing files.
const unfinishedName = "restore-unfinished"

// CheckFinished returns an error if a restore into the data directory was interrupted.
func CheckFinished(data string) error {
	if _, err := os.Stat(filepath.Join(data, unfinishedName)); err == nil {
		return fmt.Errorf("a restore into %s is under way or was interrupted: run gpupool restore again", data)
	}
	return nil
}

// Staged is an archive that has been unpacked and checked, beside the state that it will replace.
type Staged struct {
	Manifest
	Dir string // the staging directory

	data     string
	state    *engine.Engine
	export   []byte   // of its journal
	replaced []string // the entries of data that Install replaces
}

// Stage unpacks an archive, or standard input for "-", and replays its journal. Call Discard to remove the staging
// directory.
func Stage(ctx context.Context, file, data string, c engine.Config) (s *Staged, err error) {
	f := os.Stdin
	if file != "-" {
		if f, err = os.Open(file); err != nil {
			return nil, err
		}
		defer f.Close()
	}
	left, _ := fs.Glob(os.DirFS(data), ".restore-*") // Remove the leftovers of interrupted restores.
	for _, name := range left {
		_ = os.RemoveAll(filepath.Join(data, name))
	}
	s = &Staged{data: data, replaced: archived()}
	if s.Dir, err = os.MkdirTemp(data, ".restore-"); err != nil {
		return nil, err
	}
	if s.Manifest, err = unpack(bufio.NewReader(f), s.Dir); err == nil {
		s.export, err = os.ReadFile(filepath.Join(s.Dir, JournalName))
	}
	if err == nil {
		s.state, err = replay(ctx, c, s.export, &s.Manifest)
	}
	if err != nil {
		s.Discard()
		return nil, fmt.Errorf("%s was not restored: %w", file, err)
	}
	return s, nil
}

// Discard removes the staging directory.
func (s *Staged) Discard() { _ = os.RemoveAll(s.Dir) }

// CheckMovable fails if Install would stop halfway, because an entry that it replaces is a mount point.
func (s *Staged) CheckMovable() error {
	for _, name := range s.replaced {
		// Linux rejects a rename across mounts even if the file is missing. This also detects bind mounts.
		path := filepath.Join(s.data, name)
		if info, err := os.Lstat(path); err == nil && info.IsDir() && errors.Is(move(path, s.Dir, ".probe"), syscall.EXDEV) {
			return fmt.Errorf("nothing was restored, because %s is a mount point and cannot be moved aside: unmount it for the restore", path)
		}
	}
	return nil
}

// Install moves the staged files into the data directory, and returns the directory that holds the replaced ones.
// extra names further entries to replace. finish runs before a server may start again.
func (s *Staged) Install(extra []string, finish func(kept string) error) (kept string, err error) {
	if kept, err = os.MkdirTemp(s.data, "before-restore-"+time.Now().Format("2006-01-02-")); err != nil {
		return "", err
	}
	marker := filepath.Join(s.data, unfinishedName)
	if err := errors.Join(s.chownToServer(s.Dir), datadir.Write(marker, nil)); err != nil {
		return kept, err
	}
	for _, name := range slices.Concat(s.replaced, extra) {
		if err := move(s.data, kept, name); err != nil {
			return kept, err
		}
		if err := move(s.Dir, s.data, name); err != nil {
			return kept, err
		}
	}
	if err := errors.Join(finish(kept), fsutil.SyncDir(s.data)); err != nil {
		return kept, err
	}
	return kept, os.Remove(marker)
}

// Audit records a finished restore in the audit log.
func (s *Staged) Audit(file string, o audit.Options) error {
	dir := filepath.Join(s.data, "audit")
	log, err := audit.Open(dir, o)
	if err != nil {
		return fmt.Errorf("the backup was restored, but the audit log does not say so: %w", err)
	}
	log.Add(audit.Entry{
		At:        time.Now(),
		Operation: "restore",
		Method:    "RESTORE",
		Path:      file,
		From:      "local",
		By:        fmt.Sprint("uid ", os.Getuid()),
		Status:    http.StatusOK,
	})
	return errors.Join(log.Close(), s.chownToServer(dir))
}

// SetAside moves the working directories of attempts that the backup does not know out of a directory. A
// later task with the same ID must not find them.
func (s *Staged) SetAside(dir, to string) error {
	entries, _ := os.ReadDir(dir) // It is missing until a task has run as another user.
	for _, e := range entries {
		if !hasRun(s.state, e.Name()) {
			if err := errors.Join(os.MkdirAll(to, 0o700), move(dir, to, e.Name())); err != nil {
				return err
			}
		}
	}
	return nil
}

func move(from, to, name string) error {
	if err := os.Rename(filepath.Join(from, name), filepath.Join(to, name)); !errors.Is(err, fs.ErrNotExist) {
		return err
	}
	return nil
}

// chownToServer lets root restore for a server that runs as another user.
func (s *Staged) chownToServer(dir string) error {
	info, err := os.Stat(s.data)
	if err != nil {
		return err
	}
	owner, ok := info.Sys().(*syscall.Stat_t)
	if !ok || os.Geteuid() != 0 || owner.Uid == 0 {
		return nil
	}
	root, err := os.OpenRoot(dir)
	if err != nil {
		return err
	}
	defer root.Close()
	return fs.WalkDir(root.FS(), ".", func(name string, _ fs.DirEntry, err error) error {
		return errors.Join(err, root.Lchown(name, int(owner.Uid), int(owner.Gid)))
	})
}
