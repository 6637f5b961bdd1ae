package task

import (
	"cmp"
	"compress/gzip"
	"context"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"maps"
	"os"
	"path/filepath"
	"slices"
	"strings"

	"github.com/git-pkgs/gitignore"
	"github.com/spf13/cobra"

	"github.com/gpupool/gpupool/client"
	"github.com/gpupool/gpupool/client/apitype"
	"github.com/gpupool/gpupool/internal/cli/cmdenv"
	"github.com/gpupool/gpupool/internal/cli/task/fetched"
	"github.com/gpupool/gpupool/internal/core/work"
	"github.com/gpupool/gpupool/internal/site/parcel"
)

// uploadSet is the files of a directory that are sent with a task.
type uploadSet struct {
	dir         string
	names       []string
	size        int64
	sizeByEntry map[string]int64 // bytes by top-level entry
}

// listUpload lists a directory, except for .git and ignored files.
func listUpload(dir string) (files uploadSet, err error) {
	if files.dir, err = cmdenv.AbsolutePath(dir); err != nil {
		return files, err
	}
	if info, err := os.Stat(files.dir); err != nil || !info.IsDir() {
		return files, cmdenv.Usagef("--upload %s: expected a directory, such as . for the current one", dir)
	}
	repoRoot := files.dir // The repository's ignore files apply too.
	for d := files.dir; d != filepath.Dir(d); d = filepath.Dir(d) {
		if _, err := os.Stat(filepath.Join(d, ".git")); err == nil {
			repoRoot = d
			break
		}
	}
	start, err := filepath.Rel(repoRoot, files.dir)
	if err != nil {
		return files, err
	}
	files.sizeByEntry = map[string]int64{}
	err = gitignore.WalkFrom(repoRoot, start, func(path string, d fs.DirEntry) error {
		name, err := filepath.Rel(start, path)
		if err != nil || name == "." {
			return err
		}
		info, err := d.Info()
		if errors.Is(err, fs.ErrNotExist) {
			return nil
		}
		if err == nil && info.Mode().IsRegular() {
			files.size += info.Size()
			first, _, _ := strings.Cut(name, string(filepath.Separator))
			files.sizeByEntry[first] += info.Size()
		}
		files.names = append(files.names, name)
		return err
	})
	if err != nil {
		err = fmt.Errorf("%w: list files to exclude in .gitignore", err)
	}
	return files, err
}

// largest names up to three of the largest top-level entries, leaving out any below a tenth of the total size.
func (s uploadSet) largest() string {
	names := slices.SortedFunc(maps.Keys(s.sizeByEntry), func(a, b string) int {
		return cmp.Or(cmp.Compare(s.sizeByEntry[b], s.sizeByEntry[a]), strings.Compare(a, b))
	})
	var out []string
	for _, n := range names[:min(len(names), 3)] {
		if s.sizeByEntry[n] < s.size/10 {
			break
		}
		out = append(out, fmt.Sprintf("%s (%s)", n, work.FormatMiB(s.sizeByEntry[n]>>20)))
	}
	return strings.Join(out, ", ")
}

// upload uploads the directory of --upload, so that the task runs in a copy of it.
func (a *app) upload(ctx context.Context, api *client.Client, s *specFlags, spec *apitype.TaskSpec) error {
	files, err := listUpload(s.upload)
	if err != nil {
		return err
	}
	// The checksums are read beside the upload, so that a directory which is too large is refused at once.
	sums := make(chan *fetched.Record, 1)
	go func() { sums <- fetched.Snapshot(files.dir, files.names) }()
	bar := a.ByteProgress("uploading "+filepath.Base(files.dir), files.size)
	reader, writer := io.Pipe()
	go func() {
		z := gzip.NewWriter(writer)
		err := parcel.Pack(io.MultiWriter(z, bar), files.dir, files.names)
		writer.CloseWithError(errors.Join(err, z.Close()))
	}()
	uploadID, err := api.Upload(ctx, reader, files.size)
	reader.Close() //nolint:errcheck // This stops the writer.
	bar.Finish()   //nolint:errcheck // The bar is only decoration.
	if refused := cmdenv.APIError(err); refused.Code == work.CodeLimit {
		return fmt.Errorf("%s; the largest entries: %s. List files to exclude in .gitignore",
			refused.Detail, files.largest())
	}
	if err != nil {
		return err
	}
	s.uploaded = <-sums
	// A Shell holds the task's environment and working directory. The upload replaces that directory.
	spec.Shell = cmp.Or(LocalShell(api), &apitype.Shell{})
	spec.Shell.Dir, spec.Shell.Upload = "", uploadID
	return nil
}

func (a *app) taskFetchCmd() *cobra.Command {
	return &cobra.Command{
		Use: "fetch TASK [DIR]", Short: "Download the files written by a task that ran with --upload",
		Long: `Downloads the files that a task has written so far, if it runs in an uploaded directory (gpupool run
--upload .) or in one that the server created. They go into DIR, by default the current directory.
A local file that you have edited since the upload or an earlier fetch is kept. Files that nobody
has fetched stay on the server after the task has left the history, until gpupool task remove.`,
		Example: `  gpupool task fetch 17
  gpupool task fetch 17 results`,
		Args: cobra.RangeArgs(1, 2),
		RunE: func(c *cobra.Command, args []string) error {
			dir := "."
			if len(args) == 2 {
				dir = args[1]
			}
			return a.OnTask(func(ctx context.Context, api *client.Client, id uint64) error { return a.fetch(ctx, api, id, dir) })(c, args)
		},
	}
}

func (a *app) fetch(ctx context.Context, api *client.Client, id uint64, dir string) error {
	t, err := api.Task(ctx, id)
	hasOnlyFiles := cmdenv.APIError(err).Code == work.CodeNotFound
	isFinal := err == nil && t.Terminal()
	r, err := api.Files(ctx, id)
	if err != nil {
		return err
	}
	defer r.Close()
	if err := os.MkdirAll(dir, 0o755); err != nil { //nolint:gosec // as mkdir does
		return err
	}
	bar := a.ByteProgress("fetching", -1) // The total size is unknown.
	anyKept := false
	origin, submitted := fetched.Origin(t, func(id uint64) (apitype.Task, error) { return api.Task(ctx, id) })
	n, size, err := fetched.Fetch{Dir: dir, Task: cmp.Or(origin, id), Submitted: submitted, Kept: func(name, why string) {
		a.PrintErrf("skipped %s: %s\n", name, why)
		anyKept = true
	}}.Unpack(io.TeeReader(r, bar))
	bar.Finish() //nolint:errcheck // The bar is only decoration.
	if err != nil {
		return fmt.Errorf("after %d files: %w", n, err)
	}
	if anyKept {
		a.PrintErrf("for the task's own versions, fetch into another directory: gpupool task fetch %d DIR\n", id)
	} else if isFinal {
		_ = api.ConfirmFetch(ctx, id) // Without this, the server merely keeps its copy.
	}
	if hasOnlyFiles {
		a.PrintErrf("task %d has left the history; its files stay on the server until: gpupool task remove %[1]d\n", id)
	}
	result := map[string]any{"task": id, "files": n, "bytes": size, "folder": dir}
	if n == 0 {
		return a.PrintResult(result, "task %d has written no files yet", id)
	}
	return a.PrintResult(result, "%d file(s), %s, in %s", n, roundedUp(size), dir)
}
