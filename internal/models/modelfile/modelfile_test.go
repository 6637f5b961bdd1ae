package modelfile

import (
	"errors"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/gpupool/gpupool/internal/models/hub/hubtest"
	"github.com/gpupool/gpupool/internal/models/modelfile/modelfiletest"
	"github.com/gpupool/gpupool/internal/site/unittest"
)

func must(t testing.TB, err error) {
	t.Helper()
	if err != nil {
		t.Fatal(err)
	}
}

func mustRead(t *testing.T, source string) Info {
	t.Helper()
	info, err := Read(source, "", nil)
	must(t, err)
	return info
}

func put(t *testing.T, path, content string) {
	t.Helper()
	must(t, os.MkdirAll(filepath.Dir(path), 0o755))
	must(t, os.WriteFile(path, []byte(content), 0o644))
}

func shorten(t *testing.T, path string) {
	t.Helper()
	stat, err := os.Stat(path)
	must(t, err)
	must(t, os.Truncate(path, stat.Size()-1))
}

func wantError(t *testing.T, err error, parts ...string) {
	t.Helper()
	for _, part := range parts {
		if err == nil || errors.Is(err, ErrNotLocal) || !strings.Contains(err.Error(), part) {
			t.Errorf("got the error %v, want a fault with %q", err, part)
		}
	}
}

func TestSizesMatchPublishedParameterCounts(t *testing.T) {
	for _, c := range []struct {
		spec              modelfiletest.Spec
		parameters, kvKiB int64
	}{
		{modelfiletest.Qwen7B(), 7_615_616_512, 56},
		{modelfiletest.Yi9B(), 8_829_407_232, 96},
		{modelfiletest.Llama13B(), 13_015_864_320, 800},
		{modelfiletest.Qwen14B(), 14_768_307_200, 160},
	} {
		wide := c.spec
		wide.Dtype = "float32"
		for _, source := range []string{
			modelfiletest.Write(t, t.TempDir(), c.spec),
			modelfiletest.Write(t, t.TempDir(), wide),
			modelfiletest.WriteGGUF(t, filepath.Join(t.TempDir(), "m.gguf"), c.spec),
		} {
			got := mustRead(t, source)
			if got.WeightsMiB != toMiB(2*c.parameters) || got.KV.Bytes(KVSetup{}, 1) != c.kvKiB<<10 || got.KV.Unknown != "" || got.ContextTokens != int(c.spec.Context) {
				t.Errorf("%s as %s: got %d MiB, %d bytes a token (exact: %t), %d tokens",
					c.spec.Name, got.Format, got.WeightsMiB, got.KV.Bytes(KVSetup{}, 1), got.KV.Unknown == "", got.ContextTokens)
			}
		}
	}
}

func TestOnlyOneCopyOfTheWeightsCounts(t *testing.T) {
	dir := modelfiletest.Write(t, t.TempDir(), modelfiletest.Qwen7B())
	must(t, os.Link(filepath.Join(dir, "model-00001-of-00004.safetensors"), filepath.Join(dir, "consolidated.safetensors")))
	put(t, filepath.Join(dir, "pytorch_model.bin"), "\x80"+strings.Repeat("x", 2<<20))
	modelfiletest.WriteGGUF(t, filepath.Join(dir, "m.gguf"), modelfiletest.Tiny())
	for range 2 { // with the index and without
		if got := mustRead(t, dir); got.WeightsMiB != 14526 || got.Format != Safetensors {
			t.Errorf("got %d MiB of %s, want 14526 MiB of safetensors", got.WeightsMiB, got.Format)
		}
		must(t, os.RemoveAll(filepath.Join(dir, "model.safetensors.index.json")))
	}
}

func TestPyTorchWeights(t *testing.T) {
	dir := t.TempDir()
	weights := filepath.Join(dir, "pytorch_model.bin")
	put(t, filepath.Join(dir, "config.json"), `{"torch_dtype": "float32", "time_step_limit": [0.0, Infinity]}`)
	put(t, weights, "PK\x03\x04"+strings.Repeat("x", 5<<20)+"PK\x05\x06"+strings.Repeat("\x00", 18))
	if got := mustRead(t, dir); got.WeightsMiB != 3 || got.Format != PyTorch || got.Family != "" {
		t.Errorf("got %+v, want 3 MiB of PyTorch weights without a family", got)
	}
	shorten(t, weights)
	_, err := Read(dir, "", nil)
	wantError(t, err, weights, "truncated")
}

func TestSplitGGUF(t *testing.T) {
	dir := t.TempDir()
	first := modelfiletest.WriteGGUF(t, filepath.Join(dir, "m-00001-of-00002.gguf"), modelfiletest.Qwen7B())
	_, err := Read(first, "", nil)
	wantError(t, err, "m-00002-of-00002.gguf", "missing shard 2 of 2")
	second := modelfiletest.WriteGGUF(t, filepath.Join(dir, "m-00002-of-00002.gguf"), modelfiletest.Qwen7B())
	for _, source := range []string{first, second, dir} {
		if got := mustRead(t, source); got.WeightsMiB != 29052 || got.Path != first {
			t.Errorf("%s: got %d MiB at %s, want both shards", source, got.WeightsMiB, got.Path)
		}
	}
	shorten(t, second)
	_, err = Read(first, "", nil)
	wantError(t, err, second, "truncated")
}

func TestErrorsNameTheFile(t *testing.T) {
	const shard, index = "model-00002-of-00004.safetensors", "model.safetensors.index.json"
	replace := func(content string) func(*testing.T, string) {
		return func(t *testing.T, path string) { t.Helper(); put(t, path, content) }
	}
	remove := func(t *testing.T, path string) { t.Helper(); must(t, os.Remove(path)) }
	for _, c := range []struct {
		file   string
		damage func(*testing.T, string)
		want   string
	}{
		{shard, remove, "missing shard 2 of 4"},
		{shard, shorten, "truncated"},
		{shard, replace(""), "truncated"},
		{shard, replace("version https://git-lfs.github.com/spec/v1\noid sha256:0\n"), "git lfs pull"},
		{shard, replace("<!DOCTYPE html>"), "expected a safetensors header"},
		{shard, replace("\x02\x00\x00\x00\x00\x00\x00\x00[]"), "damaged"},
		{shard, func(t *testing.T, path string) { t.Helper(); remove(t, path); must(t, os.Mkdir(path, 0o755)) }, "regular file"},
		{index, replace(`{"weight_map": {"a": "../other"}}`), "expected file names"},
		{index, replace(`{}`), "got 0"},
		{"config.json", remove, "no such file"},
		{"config.json", replace(`{"a": `), "bad JSON"},
		{"config.json", replace(`{"a": [` + strings.Repeat("{},", 1<<18) + `0]}`), "values"},
		{"tokenizer_config.json", replace(`[]`), "bad JSON"},
	} {
		dir := modelfiletest.Write(t, t.TempDir(), modelfiletest.Qwen7B())
		c.damage(t, filepath.Join(dir, c.file))
		_, err := Read(dir, "", nil)
		wantError(t, err, filepath.Join(dir, c.file), c.want)
	}
	for source, want := range map[string]string{
		filepath.Join(t.TempDir(), "absent"): "no such file",
		"./absent":                           "no such file",
		"absent.gguf":                        "no such file",
		"modelfile.go":                       "expected a GGUF file",
		t.TempDir():                          "expected weights",
		modelfiletest.WriteAdapter(t, t.TempDir(), modelfiletest.Tiny(), 8): "got a LoRA adapter",
	} {
		_, err := Read(source, "", nil)
		wantError(t, err, source, want)
	}
}

func TestHubCache(t *testing.T) {
	home := t.TempDir()
	cache := filepath.Join(home, ".cache", "huggingface", "hub")
	repo := filepath.Join(cache, "models--org--name")
	snapshot := modelfiletest.Write(t, filepath.Join(repo, "snapshots", "abc"), modelfiletest.Qwen7B())
	put(t, filepath.Join(repo, "refs", "main"), "abc\n")
	for _, env := range [][]string{
		{"HOME=/absent", "HOME=" + home},
		{"HOME=/absent", "XDG_CACHE_HOME=" + home + "/.cache"},
		{"HOME=" + home, "XDG_CACHE_HOME=/absent", "HF_HOME=~/.cache/huggingface"},
		{"HF_HOME=/absent", "HF_HUB_CACHE=" + cache},
	} {
		for _, revision := range []string{"", "abc"} {
			if got, err := Read("org/name", revision, env); err != nil || got.Path != snapshot {
				t.Errorf("revision %q with %v: got %q, %v", revision, env, got.Path, err)
			}
		}
	}
	env := []string{"HOME=" + home}
	shard := filepath.Join(snapshot, "model-00004-of-00004.safetensors")
	shorten(t, shard)
	_, err := Read("org/name", "", env)
	wantError(t, err, shard, "truncated")
	must(t, os.Remove(shard))
	for _, c := range [][2]string{{"org/name", ""}, {"org/name", "v2"}, {"org/other", ""}, {"gpt2", ""}} {
		if _, err := Read(c[0], c[1], env); !errors.Is(err, ErrNotLocal) {
			t.Errorf("%v: got %v, want ErrNotLocal", c, err)
		}
	}
}

func TestCheckpointVariants(t *testing.T) {
	spec := modelfiletest.Qwen7B()
	spec.Config = map[string]any{"tie_word_embeddings": true}
	dir := modelfiletest.Write(t, t.TempDir(), spec)
	unittest.Equal(t, "chat template", ChatTemplate(dir), spec.ChatTemplate)
	must(t, os.Rename(filepath.Join(dir, "config.json"), filepath.Join(dir, "params.json")))
	must(t, os.Remove(filepath.Join(dir, "tokenizer.json")))
	info := mustRead(t, dir)
	unittest.Equal(t, "MiB without the tied output layer", info.WeightsMiB, toMiB(2*(7_615_616_512-spec.Vocabulary*spec.Hidden)))
	unittest.Equal(t, "family without a tokenizer", info.Family, "")
}

func TestRevisionStaysInsideTheCache(t *testing.T) {
	cache := t.TempDir()
	put(t, filepath.Join(cache, "models--org--m", "refs", "main"), "../x")
	put(t, filepath.Join(cache, "models--org--m", "refs", "pr", "1"), "abc")
	for revision, want := range map[string]string{"../x": "expected a branch", "main": "expected a commit", "pr": "expected a regular file"} {
		_, err := Read("org/m", revision, []string{"HF_HUB_CACHE=" + cache})
		wantError(t, err, want)
	}
}

func TestRemoteModelIsDescribedLikeALocalOne(t *testing.T) {
	checkpoint := modelfiletest.Write(t, t.TempDir(), modelfiletest.Tiny())
	gguf := modelfiletest.WriteGGUF(t, filepath.Join(t.TempDir(), "m.gguf"), modelfiletest.Tiny())
	for _, dir := range []string{checkpoint, filepath.Dir(gguf)} {
		env := hubtest.Serve(t, hubtest.Directory(t, dir))
		remote, err := ReadLocalOrRemote(t.Context(), "org/m", "", env)
		must(t, err)
		local, err := ReadLocalOrRemote(t.Context(), dir, "", append(env, "HF_HUB_OFFLINE=1"))
		must(t, err)
		unittest.Equal(t, "KV cache", remote.KV, local.KV)
	}
	_, err := ReadLocalOrRemote(t.Context(), "org/m", "", hubtest.Serve(t, hubtest.Repo{"model.safetensors": "x"}))
	wantError(t, err, "has no config.json")
}
