package hub

import (
	"cmp"
	"context"
	"crypto/sha256"
	"encoding/hex"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"net/http"
	"net/url"
	"os"
	"path/filepath"
	"strings"
	"syscall"

	"golang.org/x/sync/errgroup"

	"github.com/gpupool/gpupool/internal/lazyregexp"
)

// Repo is the main branch of a model on the hub.
type Repo struct {
	Commit string `json:"sha"`
	Files  []File `json:"-"`
	Stats  struct {
		Parameters map[string]int64 `json:"parameters"` // by data type
	} `json:"safetensors"`

	id  string
	env []string
}

// File is a file of a Repo.
type File struct {
	Name string `json:"path"`
	Size int64  `json:"size"`
	Type string `json:"type"`
	Blob string `json:"oid"`
	LFS  LFS    `json:"lfs"`
}

// LFS is the checksum of a large file.
type LFS struct {
	SHA256 string `json:"oid"`
}

// ErrUnreachable means that the hub was not asked or did not answer, so a cached copy is the best there is.
var ErrUnreachable = errors.New("the hub cannot be reached")

var objectID = lazyregexp.New(`^[0-9a-f]{40,64}$`)

// Find looks up a model by its ID, with the endpoint and the token that env names.
func Find(ctx context.Context, id string, env []string) (*Repo, error) {
	r := &Repo{id: id, env: env}
	if _, err := r.getJSON(ctx, "/revision/main", r); err != nil {
		return nil, err
	}
	if !objectID().MatchString(r.Commit) {
		return nil, fmt.Errorf("%s: expected a commit from the hub, got %.80q: check HF_ENDPOINT", id, r.Commit)
	}
	const maxFiles = 100_000
	for query := "recursive=true"; query != "" && len(r.Files) < maxFiles; {
		var page []File
		var err error
		if query, err = r.getJSON(ctx, "/tree/"+r.Commit+"?"+query, &page); err != nil {
			return nil, err
		}
		for _, f := range page {
			switch {
			case f.Type != "file":
			case !filepath.IsLocal(f.Name) || !objectID().MatchString(f.blob()):
				return nil, fmt.Errorf("%s: expected a relative name and a hash for each file, got %.80q and %.80q", id, f.Name, f.blob())
			default:
				r.Files = append(r.Files, f)
			}
		}
	}
	return r, nil
}

var nextPage = lazyregexp.New(`<[^>?]*\?([^>]*)>; *rel="next"`)

// getJSON reads a path of the API below the model, and returns the query of the next page, or "".
func (r *Repo) getJSON(ctx context.Context, path string, to any) (next string, err error) {
	resp, err := r.get(ctx, "/api/models/"+r.id+path, 0)
	if err != nil {
		return "", err
	}
	defer resp.Body.Close()
	if err := json.NewDecoder(io.LimitReader(resp.Body, 32<<20)).Decode(to); err != nil {
		return "", fmt.Errorf("expected JSON from %s, so check HF_ENDPOINT and your proxy: %w", resp.Request.URL.Redacted(), err)
	}
	if link := nextPage().FindStringSubmatch(resp.Header.Get("Link")); link != nil {
		next = link[1]
	}
	return next, nil
}

func (f File) blob() string { return cmp.Or(f.LFS.SHA256, f.Blob) }

// get requests a path of the hub from an offset on, and explains its refusals.
func (r *Repo) get(ctx context.Context, path string, from int64) (*http.Response, error) {
	if offline := strings.ToLower(Getenv(r.env, "HF_HUB_OFFLINE")); offline == "1" || offline == "true" || offline == "yes" || offline == "on" {
		return nil, fmt.Errorf("%w, because HF_HUB_OFFLINE is set", ErrUnreachable)
	}
	site := strings.TrimSuffix(cmp.Or(Getenv(r.env, "HF_ENDPOINT"), "https://huggingface.co"), "/")
	req, err := http.NewRequestWithContext(ctx, http.MethodGet, site+path, nil)
	if err != nil {
		return nil, fmt.Errorf("expected a URL in HF_ENDPOINT: %w", err)
	}
	saved, _ := os.ReadFile(place(r.env, "HF_TOKEN_PATH", "HF_HOME/token", "XDG_CACHE_HOME/huggingface/token", "HOME/.cache/huggingface/token")) // Most models need none.
	if token := strings.TrimSpace(cmp.Or(Getenv(r.env, "HF_TOKEN"), Getenv(r.env, "HUGGING_FACE_HUB_TOKEN"), string(saved))); token != "" {
		req.Header.Set("Authorization", "Bearer "+token)
	}
	if from > 0 {
		req.Header.Set("Range", fmt.Sprintf("bytes=%d-", from))
	}
	resp, err := http.DefaultClient.Do(req)
	if err != nil {
		return nil, fmt.Errorf("%w: %w; check the network, HTTPS_PROXY and HF_ENDPOINT", ErrUnreachable, err)
	}
	if resp.StatusCode == http.StatusOK || resp.StatusCode == http.StatusPartialContent {
		return resp, nil
	}
	defer resp.Body.Close()
	switch status := resp.StatusCode; { // The hub answers 401 for a model that does not exist, so as not to reveal private ones.
	case resp.Header.Get("X-Error-Code") == "GatedRepo":
		return nil, fmt.Errorf("%s is gated: accept its terms at %s/%s, and set HF_TOKEN to a token of that account", r.id, site, r.id)
	case status == http.StatusUnauthorized || status == http.StatusForbidden || status == http.StatusNotFound:
		return nil, fmt.Errorf("%s was not found at %s (%s): check the spelling, and for a private or gated model set HF_TOKEN", r.id, site, resp.Status)
	}
	return nil, fmt.Errorf("%w: %s answered %s; try again later", ErrUnreachable, site, resp.Status)
}

// Head returns at most the first n bytes of a file, and stores nothing.
func (r *Repo) Head(ctx context.Context, name string, n int64) ([]byte, error) {
	resp, err := r.get(ctx, "/"+r.id+"/resolve/"+r.Commit+"/"+(&url.URL{Path: name}).EscapedPath(), 0)
	if err != nil {
		return nil, err
	}
	defer resp.Body.Close()
	return io.ReadAll(io.LimitReader(resp.Body, n))
}

// Missing is how many bytes of some files are not in a cache yet.
func (r *Repo) Missing(files []File, cache string) (bytes int64) {
	for _, f := range files {
		blob := filepath.Join(RepoDir(cache, r.id), "blobs", f.blob())
		bytes += max(f.Size-sizeOf(blob)-sizeOf(blob+partial), 0)
	}
	return bytes
}

func sizeOf(path string) int64 {
	if info, err := os.Stat(path); err == nil {
		return info.Size()
	}
	return 0
}

// partial marks a blob whose download can be resumed.
const partial = ".incomplete"

// Download fetches files into a cache, and returns the directory that has them. progress gets a copy of
// what arrives, from several goroutines.
func (r *Repo) Download(ctx context.Context, files []File, cache string, progress io.Writer) (dir string, err error) {
	const advice = "free some space, or set HF_HOME to a directory on another disk"
	repo := RepoDir(cache, r.id)
	if err := errors.Join(os.MkdirAll(filepath.Join(repo, "blobs"), 0o755), os.MkdirAll(filepath.Join(repo, "refs"), 0o755)); err != nil { //nolint:gosec // Engines of other users read it.
		return "", fmt.Errorf("cannot write to the cache %s, so set HF_HOME to another directory: %w", cache, err)
	}
	var disk syscall.Statfs_t
	if missing := float64(r.Missing(files, cache)); syscall.Statfs(repo, &disk) == nil && missing > float64(disk.Bavail)*float64(disk.Bsize) {
		return "", fmt.Errorf("%s needs %.2f GiB more, and %s has %.2f GiB free: %s", r.id, missing/(1<<30), cache, float64(disk.Bavail)*float64(disk.Bsize)/(1<<30), advice)
	}
	dir = filepath.Join(repo, "snapshots", r.Commit)
	all, ctx := errgroup.WithContext(ctx)
	all.SetLimit(4)
	for _, f := range files {
		all.Go(func() error {
			blob := filepath.Join(repo, "blobs", f.blob())
			if err := r.fetch(ctx, f, blob, progress); err != nil {
				return err
			}
			return link(blob, filepath.Join(dir, f.Name))
		})
	}
	if err = all.Wait(); err == nil {
		err = os.WriteFile(filepath.Join(repo, "refs", "main"), []byte(r.Commit), 0o644) //nolint:gosec // as above
	}
	if errors.Is(err, syscall.ENOSPC) || errors.Is(err, syscall.EDQUOT) {
		err = fmt.Errorf("the disk of %s is full: %s", cache, advice)
	}
	return dir, err
}

func link(blob, path string) error {
	target, _ := filepath.Rel(filepath.Dir(path), blob)            // Both are below the cache.
	if err := os.MkdirAll(filepath.Dir(path), 0o755); err != nil { //nolint:gosec // as above
		return err
	}
	if err := os.Symlink(target, path); err != nil && !errors.Is(err, os.ErrExist) {
		return err
	}
	return nil
}

// Fetch downloads one file of a model's main branch to a path outside the cache.
func Fetch(ctx context.Context, id string, env []string, f File, path string) error {
	return (&Repo{Commit: "main", id: id, env: env}).fetch(ctx, f, path, io.Discard)
}

// fetch downloads one file, or the rest of it. The blob appears only once it is complete and checked.
func (r *Repo) fetch(ctx context.Context, f File, blob string, progress io.Writer) error {
	if _, err := os.Stat(blob); err == nil {
		return nil
	}
	out, err := os.OpenFile(blob+partial, os.O_RDWR|os.O_CREATE|os.O_APPEND, 0o644) //nolint:gosec // as above
	if err != nil {
		return err
	}
	defer out.Close()
	_ = syscall.Flock(int(out.Fd()), syscall.LOCK_EX) // Without locks, the checksum catches a second download.
	if _, err := os.Stat(blob); err == nil {
		return nil
	}
	sum := sha256.New()
	have, err := io.Copy(sum, out)
	if err != nil {
		return err
	}
	if have < f.Size {
		resp, err := r.get(ctx, "/"+r.id+"/resolve/"+r.Commit+"/"+(&url.URL{Path: f.Name}).EscapedPath(), have)
		if err != nil {
			return err
		}
		defer resp.Body.Close()
		if resp.StatusCode == http.StatusOK { // It sends the whole file.
			_, err = io.CopyN(io.Discard, resp.Body, have)
		}
		if err == nil {
			_, err = io.CopyN(io.MultiWriter(out, sum, progress), resp.Body, f.Size-have)
		}
		if err != nil {
			return fmt.Errorf("the download of %s stopped, and the same command resumes it: %w", f.Name, err)
		}
	}
	if have > f.Size || f.LFS.SHA256 != "" && hex.EncodeToString(sum.Sum(nil)) != f.LFS.SHA256 {
		return errors.Join(fmt.Errorf("%s arrived damaged: run the command again", f.Name), os.Remove(out.Name()))
	}
	return cmp.Or(out.Sync(), os.Rename(out.Name(), blob)) // Package fsutil would discard the part that can be resumed.
}
