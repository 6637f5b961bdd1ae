package engine

import (
	"strings"
	"testing"

	"github.com/gpupool/gpupool/internal/site/unittest"
)

func TestEachLaunchGetsItsOwnDiskCache(t *testing.T) {
	const docker = "docker run -v /srv/kv:/cache -v named:/kept ghcr.io/ggml-org/llama.cpp:server -m m.gguf "
	for _, c := range []struct{ command, env, parent, made, given string }{
		{"llama-server -m m.gguf", "", "", "", ""},
		{"llama-server -cdisk /a --cache-disk=/kv -m m.gguf", "", "/kv", "/kv/own", "-m m.gguf --cache-disk /kv/own"},
		{"llama-server -m m.gguf", diskCacheVariable + "=kv", "kv", "kv/own", diskCacheVariable + "=kv/own"},
		{"env " + diskCacheVariable + "=/kv llama-server -m m.gguf", "", "/kv", "/kv/own", "=/kv/own llama-server"},
		{docker + "--cache-disk /cache/a", "", "/srv/kv/a", "/srv/kv/a/own", "--cache-disk /cache/a/own"},
		{docker + "--cache-disk /kept", "", "", "", "--cache-disk /kept --host"},
	} {
		k, command := llamaCPP(), Command{Args: strings.Fields(c.command), Env: strings.Fields(c.env)}
		unittest.Equal(t, c.command+": the user's directory", k.DiskCache(command.Args, command.Env), c.parent)
		got, err := k.Prepare(command, Setup{DiskCacheName: "own"})
		unittest.Contains(t, c.command, err, "")
		unittest.Equal(t, c.command+": the directory to make", got.DiskCache, c.made)
		unittest.Equal(t, c.command+": it saves", got.HasDiskCache(), c.given != "")
		if c.given != "" {
			unittest.Contains(t, c.command, strings.Join(append(got.Args, got.Env...), " "), c.given)
		}
	}
}
