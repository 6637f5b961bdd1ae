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
	"github.com/gpupool/gpupool/internal/server/tokentotals"
	"github.com/gpupool/gpupool/internal/site/shim/protocol"
)

// unfinishedName is a marker file that exists while a restore is replacing files.
const unfinishedName = "restore-unfinished"

// CheckFinished returns an error if a restore into the data directory was interrupted.
func CheckFinished(dataDir string) error {
	if _, err := os.Stat(filepath.Join(dataDir, unfinishedName)); err == nil {
		return fmt.Errorf("a restore into %s is under way or was interrupted: run gpupool restore again", dataDir)
	}
	return nil
}

// Staged is an archive that has been unpacked and checked, beside the state that it will replace.
type Staged struct {
	Manifest
	Dir string // the staging directory

	dataDir  string
	state    *engine.Engine
	export   []byte   // the archive's journal export
	replaced []string // the entries of dataDir that Install replaces
}

// Stage unpacks an archive, or standard input for "-", and replays its journal. Call Discard to remove the staging
// directory.
func Stage(ctx context.Context, file, dataDir string, c engine.Config) (s *Staged, err error) {
	f := os.Stdin
	if file != "-" {
		if f, err = os.Open(file); err != nil {
			return nil, err
		}
		defer f.Close()
	}
	leftovers, _ := fs.Glob(os.DirFS(dataDir), ".restore-*") // Remove the leftovers of interrupted restores.
	for _, name := range leftovers {
		_ = os.RemoveAll(filepath.Join(dataDir, name))
	}
	s = &Staged{dataDir: dataDir, replaced: archivedEntries()}
	if s.Dir, err = os.MkdirTemp(dataDir, ".restore-"); err != nil {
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
		// Try to move a nonexistent file, .probe, out of the directory. Linux rejects a rename across mounts with EXDEV
		// even if the file is missing. This also detects bind mounts.
		path := filepath.Join(s.dataDir, name)
		if info, err := os.Lstat(path); err == nil && info.IsDir() && errors.Is(move(path, s.Dir, ".probe"), syscall.EXDEV) {
			return fmt.Errorf("nothing was restored, because %s is a mount point and cannot be moved aside: unmount it for the restore", path)
		}
	}
	return nil
}

// Install moves the staged files into the data directory, and returns the directory that holds the replaced ones.
// extra names further entries to replace. finish runs before a server may start again.
func (s *Staged) Install(extra []string, finish func(oldDir string) error) (oldDir string, err error) {
	if oldDir, err = os.MkdirTemp(s.dataDir, "before-restore-"+time.Now().Format("2006-01-02-")); err != nil {
		return "", err
	}
	marker := filepath.Join(s.dataDir, unfinishedName)
	if err := errors.Join(tokentotals.MarkRestored(s.Dir, s.Time), s.chownToServer(s.Dir), datadir.Write(marker, nil)); err != nil {
		return oldDir, err
	}
	for _, name := range slices.Concat(s.replaced, extra) {
		if err := move(s.dataDir, oldDir, name); err != nil {
			return oldDir, err
		}
		if err := move(s.Dir, s.dataDir, name); err != nil {
			return oldDir, err
		}
	}
	if err := errors.Join(finish(oldDir), fsutil.SyncDir(s.dataDir)); err != nil {
		return oldDir, err
	}
	return oldDir, os.Remove(marker)
}

// Audit records a finished restore in the audit log.
func (s *Staged) Audit(file string, o audit.Options) error {
	dir := filepath.Join(s.dataDir, "audit")
	log, err := audit.Open(dir, o)
	if err != nil {
		return fmt.Errorf("the backup was restored, but the audit entry could not be written: %w", err)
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

// SetAside moves from dir to dest the working directories of task attempts that started after the backup, so that a
// later task with the same ID does not find them. It runs after the staged files were installed.
func (s *Staged) SetAside(dir, dest string) error {
	entries, _ := os.ReadDir(dir) // It is missing until a task has run as another user.
	for _, e := range entries {
		isKept := isPurged(s.state, e.Name()) && protocol.Dir(filepath.Join(s.dataDir, runDir, e.Name())).Has(protocol.FileStarted)
		if !hasRun(s.state, e.Name()) && !isKept && e.Name() != protocol.DirVolumes {
			if err := errors.Join(os.MkdirAll(dest, 0o700), move(dir, dest, e.Name())); err != nil {
				return err
			}
		}
	}
	return nil
}

// KeepWorkDirs moves the working directories that were inside the replaced attempts' directories into the restored ones. An
// attempt of another installation may have the same name, but did not start at the same time.
func (s *Staged) KeepWorkDirs(oldDir string) (err error) {
	entries, _ := os.ReadDir(filepath.Join(s.dataDir, runDir)) // It is missing if the backup has no logs.
	for _, e := range entries {
		from, to := filepath.Join(oldDir, runDir, e.Name()), filepath.Join(s.dataDir, runDir, e.Name())
		old, err1 := os.Stat(filepath.Join(from, protocol.FileStarted))
		restored, err2 := os.Stat(filepath.Join(to, protocol.FileStarted))
		if err1 == nil && err2 == nil && old.ModTime().Sub(restored.ModTime()).Abs() < time.Second { // 0.13.0 rounds the time.
			err = errors.Join(err, move(from, to, protocol.DirWork))
		}
	}
	return err
}

// move renames from/name to to/name. A missing source is not an error.
func move(from, to, name string) error {
	if err := os.Rename(filepath.Join(from, name), filepath.Join(to, name)); !errors.Is(err, fs.ErrNotExist) {
		return err
	}
	return nil
}

// chownToServer lets root restore for a server that runs as another user.
func (s *Staged) chownToServer(dir string) error {
	info, err := os.Stat(s.dataDir)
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
