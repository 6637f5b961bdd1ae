package secrets

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path"
	"path/filepath"
	"strings"
	"time"

	"github.com/gpupool/gpupool/internal/core/work"
)

// Mirror replicates files to shared storage, so that the next leader does not depend on this server's disk.
// journal.Files implements it.
type Mirror interface {
	// PutFile stores a file. With a ttl of 0 it never expires.
	PutFile(ctx context.Context, name string, b []byte, ttl time.Duration) error
	// RemoveFile removes a file. A tombstone records the removal, so that other servers remove their copies too.
	RemoveFile(ctx context.Context, name string, tombstone bool) error
	File(ctx context.Context, name string) ([]byte, error)
	// ListFiles maps the name of each file to true, and that of each tombstone to false.
	ListFiles(ctx context.Context) (map[string]bool, error)
}

// mirrorPrefix starts the name of each mirrored file. The rest is the file's path relative to Store.Dir.
const mirrorPrefix = "secrets/"

// The mirror shares Redis's memory with the journal, so uploads beyond these limits stay local.
const (
	maxMirroredUpload  = 16 << 20
	maxMirroredUploads = 256 << 20 // in total
)

// mirror replicates a file. The Mirror applies its own timeouts.
func (s Store) mirror(dir, name string, b []byte) error {
	if s.Mirror == nil {
		return nil
	}
	if err := s.Mirror.PutFile(context.Background(), mirrorPrefix+dir+"/"+name, b, 0); err != nil {
		return work.Unavailablef("cannot store a copy for the other servers: %s", err)
	}
	return nil
}

// unmirrorWithTombstone removes a secret from the mirror. It leaves a tombstone, so that a server with a stale local
// file does not upload the secret again.
func (s Store) unmirrorWithTombstone(tenant, name string) error {
	if s.Mirror == nil {
		return nil
	}
	if err := s.Mirror.RemoveFile(context.Background(), mirrorPrefix+tenant+"/"+name, true); err != nil {
		return work.Unavailablef("cannot remove the copy for the other servers: %s", err)
	}
	return nil
}

// unmirrorBestEffort removes a Shell (a task's saved environment) or an upload from the mirror, without a tombstone.
// Errors are ignored: a follower cannot write, and the next leader removes any leftovers.
func (s Store) unmirrorBestEffort(dir, name string) {
	if s.Mirror != nil {
		_ = s.Mirror.RemoveFile(context.Background(), mirrorPrefix+dir+"/"+name, false)
	}
}

// mirrorUpload replicates an upload, unless it exceeds the size limits.
func (s Store) mirrorUpload(name string) error {
	if s.Mirror == nil {
		return nil
	}
	var total int64
	entries, _ := os.ReadDir(filepath.Join(s.Dir, uploadsDir)) // The directory may not exist.
	for _, entry := range entries {
		info, err := entry.Info()
		if err == nil && info.Size() <= maxMirroredUpload {
			total += info.Size()
		}
	}
	b, err := readLimited(s.Dir, filepath.Join(uploadsDir, name), maxMirroredUpload)
	if err != nil || total > maxMirroredUploads {
		return nil //nolint:nilerr // It is too large or absent, and the task runs as it would on a single server.
	}
	return s.mirror(uploadsDir, name, b)
}

// Pull applies the mirror's files and tombstones to the local directory. Other local files are left alone.
func (s Store) Pull(ctx context.Context) error {
	listed, err := s.Mirror.ListFiles(ctx)
	if err != nil {
		return err
	}
	for key, exists := range listed { // map order is irrelevant: the files are independent
		rel, ok := strings.CutPrefix(key, mirrorPrefix)
		if !ok || !filepath.IsLocal(rel) {
			continue
		}
		file := filepath.Join(s.Dir, rel)
		if !exists {
			if err := ignoreMissing(os.Remove(file)); err != nil {
				return err
			}
			continue
		}
		if _, err := os.Stat(file); err == nil && !IsSecretPath(rel) { // Shells and uploads never change.
			continue
		}
		b, err := s.Mirror.File(ctx, key)
		if errors.Is(err, fs.ErrNotExist) {
			continue
		}
		if local, _ := os.ReadFile(file); err == nil && !bytes.Equal(local, b) {
			err = s.writeFile(path.Dir(rel), path.Base(rel), b)
		}
		if err != nil {
			return fmt.Errorf("cannot fetch %s: %w", key, err)
		}
	}
	return nil
}

// Push replicates the local files for which the mirror has no entry, such as files from before high availability
// was enabled.
func (s Store) Push(ctx context.Context) error {
	listed, err := s.Mirror.ListFiles(ctx)
	if err != nil {
		return err
	}
	files, _ := fs.Glob(os.DirFS(s.Dir), "*/*") // The pattern is valid.
	for _, rel := range files {
		dir, name := path.Dir(rel), path.Base(rel)
		if _, known := listed[mirrorPrefix+rel]; known {
			continue
		}
		if dir == uploadsDir {
			err = s.mirrorUpload(name)
		} else if b, readErr := readLimited(s.Dir, rel, maxShellBytes); readErr == nil && (IsSecretPath(rel) || isShell(dir, name)) {
			err = s.mirror(dir, name, b)
		}
		if err != nil {
			return err
		}
	}
	return nil
}

// IsSecretPath reports whether a path below Store.Dir is that of a named secret.
func IsSecretPath(rel string) bool {
	return work.ValidSecretName(path.Dir(rel)) && work.ValidSecretName(path.Base(rel))
}
