package worker

import (
	"os"
	"path/filepath"
	"testing"

	"github.com/gpupool/gpupool/internal/models/phase"
	"github.com/gpupool/gpupool/internal/site/unittest"
)

// llama.cpp needs its directory at its start (common/arg.cpp), and saves its prompts after SIGINT (flush_prompt_cache in
// tools/server/server-context.cpp), for which it makes that directory again (common/file-lock.cpp). A script does all that
// around the mock engine.
func TestFrozenEngineSavesItsDiskCache(t *testing.T) {
	dir := t.TempDir()
	program := filepath.Join(dir, "llama-server")
	const script = `#!/bin/sh
for cache; do :; done
test -d "$cache" || exit 1
trap 'kill $!; mkdir -p "$cache"; touch "$cache/saved"; exit' INT
"$ENGINE" --model m --port "$PORT" & wait
`
	unittest.Contains(t, "WriteFile", os.WriteFile(program, []byte(script), 0o700), "")
	e := mock("llama.cpp", "m", "ENGINE="+os.Args[0])
	e.Command = []string{program, "--cache-disk", filepath.Join(dir, "kv"), "--port", "$PORT"}
	h := newHarness(t, Options{FakeGPUs: true})
	h.move(e, awake)
	h.move(e, phase.Asleep)
	h.want()
	h.eventually("its end", func() bool { return len(h.report().Engines) == 0 })
	saved, _ := filepath.Glob(filepath.Join(dir, "kv", "gpupool-*", "saved"))
	unittest.Equal(t, "saved files", len(saved), 1)

	h.move(e, awake)
	unittest.Contains(t, "the model's removal", os.RemoveAll(filepath.Join(dir, "kv")), "")
	h.want()
	h.eventually("its end", func() bool { return len(h.report().Engines) == 0 })
	saved, _ = filepath.Glob(filepath.Join(dir, "kv", "*"))
	unittest.Equal(t, "directories after a removal", len(saved), 0)
}
