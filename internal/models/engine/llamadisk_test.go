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
		{"llama-server -cdisk /a --cache-disk=/kv -m m.gguf", "", "/kv", "/kv/own", "-m m.gguf --cache-disk /files/disk-cache"},
		{"llama-server -m m.gguf", diskCacheVariable + "=kv", "kv", "kv/own", diskCacheVariable + "=/files/disk-cache"},
		{"env " + diskCacheVariable + "=/kv llama-server -m m.gguf", "", "/kv", "/kv/own", "=/files/disk-cache llama-server"},
		{docker + "--cache-disk /cache/a", "", "/srv/kv/a", "/srv/kv/a/own", "-v /files:/files:ro"},
		{docker + "--cache-disk /kept", "", "", "", "--cache-disk /kept --host"},
	} {
		k, command := llamaCPP(), Command{Args: strings.Fields(c.command), Env: strings.Fields(c.env), Dir: "/files"}
		unittest.Equal(t, c.command+": the user's directory", k.DiskCache(command.Args, command.Env), c.parent)
		got, err := k.Prepare(command, Setup{DiskCacheName: "own"})
		unittest.Contains(t, c.command, err, "")
		unittest.Equal(t, c.command+": the directory to make", got.DiskCache, c.made)
		unittest.Equal(t, c.command+": the link's target", got.DiskCacheTarget, strings.Replace(c.made, "/srv/kv", "/cache", 1))
		unittest.Equal(t, c.command+": it saves", got.HasDiskCache(), c.given != "")
		if c.given != "" {
			unittest.Contains(t, c.command, strings.Join(append(got.Args, got.Env...), " "), c.given)
		}
	}
}
