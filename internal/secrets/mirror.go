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

// Mirror keeps copies of files where the next leader finds them, should this one's disk be lost. It has the
// methods of journal.Files.
type Mirror interface {
	PutFile(ctx context.Context, name string, b []byte, ttl time.Duration) error
	RemoveFile(ctx context.Context, name string, tombstone bool) error
	File(ctx context.Context, name string) ([]byte, error)
	ListFiles(ctx context.Context) (map[string]bool, error)
}

// mirrorPrefix precedes the path of a file below Store.Dir in its mirrored name.
const mirrorPrefix = "secrets/"

// The mirror is in the memory of Redis, which the journal needs too. So larger uploads stay local.
const (
	maxMirroredUpload  = 16 << 20
	maxMirroredUploads = 256 << 20 // all together
)

// mirror copies a file. A Mirror bounds its own calls.
func (s Store) mirror(dir, name string, b []byte) error {
	if s.Mirror == nil {
		return nil
	}
	if err := s.Mirror.PutFile(context.Background(), mirrorPrefix+dir+"/"+name, b, 0); err != nil {
		return work.Errorf(work.CodeUnavailable, "cannot store a copy for the other servers: %s", err)
	}
	return nil
}

// unmirror removes the copy of a secret. Its tombstone keeps a server with an older directory from bringing it back.
func (s Store) unmirror(tenant, name string) error {
	if s.Mirror == nil {
		return nil
	}
	if err := s.Mirror.RemoveFile(context.Background(), mirrorPrefix+tenant+"/"+name, true); err != nil {
		return work.Errorf(work.CodeUnavailable, "cannot remove the copy for the other servers: %s", err)
	}
	return nil
}

// dropCopy removes the copy of a shell or an upload. A follower may not. A copy that is left is dropped by the next leader.
func (s Store) dropCopy(dir, name string) {
	if s.Mirror != nil {
		_ = s.Mirror.RemoveFile(context.Background(), mirrorPrefix+dir+"/"+name, false)
	}
}

// mirrorUpload copies an upload that has a task, unless it is too large.
func (s Store) mirrorUpload(name string) error {
	if s.Mirror == nil {
		return nil
	}
	var total int64
	all, _ := os.ReadDir(filepath.Join(s.Dir, uploads)) // there may be none
	for _, x := range all {
		info, err := x.Info()
		if err == nil && info.Size() <= maxMirroredUpload {
			total += info.Size()
		}
	}
	b, err := readIn(s.Dir, filepath.Join(uploads, name), maxMirroredUpload)
	if err != nil || total > maxMirroredUploads {
		return nil //nolint:nilerr // It is too large or absent, and the task runs as it would on a single server.
	}
	return s.mirror(uploads, name, b)
}

// Pull makes the directory agree with the mirror about all files that the mirror knows.
func (s Store) Pull(ctx context.Context) error {
	listed, err := s.Mirror.ListFiles(ctx)
	if err != nil {
		return err
	}
	for full, exists := range listed { // order: the files are independent
		rel, ours := strings.CutPrefix(full, mirrorPrefix)
		if !ours || !filepath.IsLocal(rel) {
			continue
		}
		file := filepath.Join(s.Dir, rel)
		if !exists {
			if err := ignoreMissing(os.Remove(file)); err != nil {
				return err
			}
			continue
		}
		if _, err := os.Stat(file); err == nil && !IsValue(rel) { // Shells and uploads never change.
			continue
		}
		b, err := s.Mirror.File(ctx, full)
		if errors.Is(err, fs.ErrNotExist) {
			continue
		}
		if have, _ := os.ReadFile(file); err == nil && !bytes.Equal(have, b) {
			err = s.writeFile(path.Dir(rel), path.Base(rel), b)
		}
		if err != nil {
			return fmt.Errorf("cannot fetch %s: %w", full, err)
		}
	}
	return nil
}

// Push copies the files that the mirror does not know, such as those from before the journal was shared.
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
		if dir == uploads {
			err = s.mirrorUpload(name)
		} else if b, unread := readIn(s.Dir, rel, maxShell); unread == nil && (IsValue(rel) || isShell(dir, name)) {
			err = s.mirror(dir, name, b)
		}
		if err != nil {
			return err
		}
	}
	return nil
}

// IsValue reports whether a path below Store.Dir is that of a named secret.
func IsValue(rel string) bool {
	return work.SecretName(path.Dir(rel)) && work.SecretName(path.Base(rel))
}
