package serving

import (
	"os"
	"path/filepath"
	"testing"

	"github.com/gpupool/gpupool/client/apitype"
	"github.com/gpupool/gpupool/internal/models/engine"
	"github.com/gpupool/gpupool/internal/site/unittest"
)

func TestRemovalDeletesOnlyThatModelsDiskCache(t *testing.T) {
	o, dir := host(t), t.TempDir()
	command := []string{"llama-server", "--cache-disk", dir}
	o.DefaultPool, o.ConfigModels = "main", []apitype.ModelSpec{{Name: "kept", Command: command}, {Name: "old", Command: command}}
	s := New(o)
	must(t, s.reloader.applyConfigured(t.Context()))
	cacheOf := map[string]string{}
	for _, def := range s.store.all() {
		cacheOf[def.Name] = filepath.Join(dir, engine.DiskCacheName(def.Key, "a launch"))
		must(t, os.MkdirAll(filepath.Join(cacheOf[def.Name], "prompts"), 0o700))
	}
	_, _, err := s.Reload(t.Context(), ConfigFile{Models: o.ConfigModels[:1]})
	must(t, err)
	left, _ := filepath.Glob(filepath.Join(dir, "*"))
	unittest.Equal(t, "what is left", left, []string{cacheOf["kept"]})
}
