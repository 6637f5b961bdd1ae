package models

import (
	"cmp"
	"context"
	"fmt"
	"os"
	"path/filepath"
	"strings"

	"github.com/spf13/cobra"

	"github.com/gpupool/gpupool/client"
	"github.com/gpupool/gpupool/client/apitype"
	"github.com/gpupool/gpupool/internal/models/engine"
	"github.com/gpupool/gpupool/internal/models/hub"
)

func (a *app) modelRemove() *cobra.Command {
	return a.RemoveNamed("model", "NAME", "Remove a model; its running requests finish", func(api *client.Client, ctx context.Context, name string) error {
		m, _ := api.Model(ctx, name) // DeleteModel reports any error that matters.
		err := api.DeleteModel(ctx, name)
		if err == nil && m.Spec != nil {
			fmt.Fprint(a.Err, remainingFiles(*m.Spec))
		}
		return err
	})
}

// remainingFiles returns a note with the location of a model's files, and their size if this user can read them. In the
// Hugging Face cache, the size covers all revisions and quantisations.
func remainingFiles(s apitype.ModelSpec) string {
	kind, _ := engine.Find(cmp.Or(s.Engine, engine.Detect(s.Command))) // An unknown engine yields an empty source below.
	source := cmp.Or(s.Adapter, kind.Options(s.Command, s.Env).Source)
	if source == "" {
		return ""
	}
	// path is a glob pattern. The first shard of a split GGUF file stands for all of them.
	path := strings.Replace(source, "-00001-of-", "-*-of-", 1)
	if repo, _, _ := strings.Cut(source, "/snapshots/"); strings.Contains(repo, "/models--") {
		path = repo // a path in the Hugging Face cache: …/models--OWNER--NAME/snapshots/…
	} else if id, _, _ := strings.Cut(source, ":"); !filepath.IsAbs(id) {
		path = hub.RepoDir(hub.Cache(append(os.Environ(), s.Env...)), id) // a hub ID: OWNER/NAME[:QUANTIZATION]
	}
	var size int64
	for _, suffix := range []string{"", "/*", "/blobs/*"} { // a file, a model's directory, or a repository in the cache
		files, _ := filepath.Glob(path + suffix) // A malformed pattern names no file.
		for _, file := range files {
			if info, err := os.Stat(file); err == nil && !info.IsDir() {
				size += info.Size()
			}
		}
	}
	if size == 0 {
		return "note: the files of " + source + " remain where its engine ran\n"
	}
	return fmt.Sprintf("note: its files remain in %s (%.2f GiB); delete them if no other model uses them\n", path, float64(size)/(1<<30))
}
