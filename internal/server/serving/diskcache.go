package serving

import (
	"cmp"
	"time"

	"github.com/gpupool/gpupool/internal/fsutil"
	"github.com/gpupool/gpupool/internal/models/catalog"
	"github.com/gpupool/gpupool/internal/models/diskcache"
	"github.com/gpupool/gpupool/internal/models/engine"
	"github.com/gpupool/gpupool/internal/site/people"
)

// removeDiskCache deletes the prompts that a removed model's llama.cpp has kept with --cache-disk, as that model's user. It
// goes on in the background if that takes long.
func (o *Options) removeDiskCache(def catalog.Model) {
	dir := o.diskCacheOf(def)
	if dir == "" {
		return
	}
	_, _ = fsutil.Try(new(fsutil.Guard), 2*time.Second, func() error { // The outcome is logged.
		err := people.As(o.Machine.userOf(def.User), func() error { return diskcache.Remove(dir, engine.DiskCachePrefix(def.Key)) })
		if err != nil {
			o.Log.Warn("cannot delete the disk cache of a removed model: delete it by hand", "model", def.Name, "dir", dir, "err", err)
		}
		return err
	})
}

// diskCacheOf returns the directory of a model's --cache-disk as this server would see it, or "".
func (o *Options) diskCacheOf(def catalog.Model) string {
	command := def.WithCommand().Command
	kind, _ := engine.Find(cmp.Or(def.Engine, engine.Detect(command))) // An unknown kind has no cache.
	return hostPath(def.ModelSpec, kind.DiskCache(command, def.Env))
}
