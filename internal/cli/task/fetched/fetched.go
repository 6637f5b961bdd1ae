// Package fetched tells a user's edits from the files that a task was given or has written, so that task fetch overwrites no
// edit. It keeps checksums in the user's cache directory, from each upload and fetch. Both read their files once more for that.
package fetched

import (
	"archive/tar"
	"cmp"
	"crypto/sha256"
	"encoding/json"
	"fmt"
	"io"
	"io/fs"
	"os"
	"path/filepath"
	"time"

	"github.com/gpupool/gpupool/client/apitype"
	"github.com/gpupool/gpupool/internal/fsutil"
	"github.com/gpupool/gpupool/internal/site/parcel"
)

// keepUploads is how long the record of an upload stays. Without one, a file's time decides.
const keepUploads = 90 * 24 * time.Hour

// Record is the state of some files of a directory.
type Record struct {
	Dir  string            `json:"dir"`
	At   time.Time         `json:"at"`
	Sums map[string]string `json:"sums"` // by relative path
}

// Snapshot records the named files of a directory that is being uploaded.
func Snapshot(dir string, names []string) *Record {
	r := &Record{Dir: dir, At: time.Now(), Sums: map[string]string{}}
	for _, name := range names {
		r.add(name)
		if info, err := os.Lstat(filepath.Join(dir, name)); err == nil && info.ModTime().After(r.At) && info.ModTime().Before(time.Now()) {
			delete(r.Sums, name) // The upload may have it without this edit.
		}
	}
	return r
}

func (r *Record) add(name string) {
	if sum := sumOfFile(filepath.Join(r.Dir, name)); sum != "" {
		r.Sums[name] = sum
	}
}

// SaveAsUpload stores the record for a task or an array. A failure only makes a later fetch go by the files' times.
func (r *Record) SaveAsUpload(task uint64) {
	uploads, _ := filepath.Glob(recordPath(r.Dir, "upload-*"))
	for _, path := range uploads {
		if info, err := os.Stat(path); err == nil && time.Since(info.ModTime()) > keepUploads {
			_ = os.Remove(path)
		}
	}
	r.save(fmt.Sprint("upload-", task))
}

func (r *Record) save(name string) {
	path := recordPath(r.Dir, name)
	if b, err := json.Marshal(r); err == nil && path != "" && os.MkdirAll(filepath.Dir(path), 0o700) == nil {
		_ = fsutil.WriteFile(path, b, 0o600)
	}
}

func load(dir, name string) *Record {
	r := &Record{}
	if b, err := os.ReadFile(recordPath(dir, name)); err != nil || json.Unmarshal(b, r) != nil || r.Sums == nil {
		r = &Record{Sums: map[string]string{}}
	}
	r.Dir = dir
	return r
}

// recordPath returns "" if the user has no cache directory.
func recordPath(dir, name string) string {
	cache, err := os.UserCacheDir()
	if abs, absErr := filepath.Abs(dir); absErr == nil {
		dir = abs
	}
	if resolved, linkErr := filepath.EvalSymlinks(dir); linkErr == nil {
		dir = resolved
	}
	if err != nil {
		return ""
	}
	return filepath.Join(cache, "gpupool", "files", fmt.Sprintf("%.16x", sha256.Sum256([]byte(dir))), name+".json")
}

// Fetch is one download into a directory.
type Fetch struct {
	Dir       string
	Task      uint64    // that was given the upload; see Origin
	Submitted time.Time // zero if the task has left the history

	// Kept is told of each local file that stays, although the task's differs.
	Kept func(name, why string)
}

// Origin returns the task or array with which a task's directory was uploaded, and when. A rerun has its original's upload.
func Origin(t apitype.Task, lookUp func(id uint64) (apitype.Task, error)) (id uint64, submitted time.Time) {
	for t.RerunOf != 0 {
		original, err := lookUp(t.RerunOf)
		if err != nil {
			return t.RerunOf, t.Submitted
		}
		t = original
	}
	return cmp.Or(t.Array, t.ID), t.Submitted
}

// Unpack extracts a task's files, except over those that its user has changed.
func (f Fetch) Unpack(r io.Reader) (files int, size int64, err error) {
	uploaded, earlier := load(f.Dir, fmt.Sprint("upload-", f.Task)), load(f.Dir, "fetched")
	if uploaded.At.IsZero() {
		uploaded.At = f.Submitted
	}
	keep := func(h *tar.Header, content io.Reader) bool {
		name := filepath.Clean(filepath.FromSlash(h.Name))
		info, err := os.Lstat(filepath.Join(f.Dir, name))
		if err != nil {
			return false
		}
		local := sumOfFile(filepath.Join(f.Dir, name))
		why := whyKeep(name, local, info, h.ModTime, uploaded, earlier)
		if why == "" {
			return false
		}
		if local != "" && local == sumOfEntry(h, content) {
			earlier.Sums[name] = local
		} else {
			f.Kept(name, why)
		}
		return true
	}
	defer earlier.save("fetched")
	return parcel.UnpackOptions{Keep: keep, Wrote: func(name string) { earlier.add(filepath.Clean(name)) }}.Unpack(r, f.Dir)
}

// whyKeep says why a local file must not be replaced by one that a task wrote at some time, or returns "".
func whyKeep(name, sum string, info fs.FileInfo, written time.Time, uploaded, earlier *Record) string {
	const edited, newer = "it was modified locally", "the local file is newer than the task's"
	wasUploaded, wasFetched := uploaded.Sums[name], earlier.Sums[name]
	isNewer := info.ModTime().After(written)
	switch {
	case sum != "" && sum == wasUploaded:
		return ""
	case sum != "" && sum == wasFetched && isNewer: // It is a later task's result.
		return newer
	case sum != "" && sum == wasFetched:
		return ""
	case wasUploaded != "" || wasFetched != "", isNewer, !uploaded.At.IsZero() && info.ModTime().After(uploaded.At):
		return edited
	}
	return ""
}

// sumOfFile returns the checksum of a file or a symbolic link, or "" for what is neither or cannot be read.
func sumOfFile(path string) string {
	if target, err := os.Readlink(path); err == nil {
		return sumOfLink(target)
	}
	if info, err := os.Lstat(path); err != nil || !info.Mode().IsRegular() {
		return ""
	}
	f, err := os.Open(path)
	if err != nil {
		return ""
	}
	defer f.Close()
	return sumOf(f)
}

func sumOfEntry(h *tar.Header, content io.Reader) string {
	if h.Typeflag == tar.TypeSymlink {
		return sumOfLink(h.Linkname)
	}
	return sumOf(content)
}

func sumOfLink(target string) string { return "-> " + target }

func sumOf(r io.Reader) string {
	hash := sha256.New()
	if _, err := io.Copy(hash, r); err != nil {
		return ""
	}
	return fmt.Sprintf("%x", hash.Sum(nil))
}
