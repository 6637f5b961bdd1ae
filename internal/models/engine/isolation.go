package engine

import (
	"cmp"
	"slices"
	"strings"

	"github.com/gpupool/gpupool/client/apitype"
	"github.com/gpupool/gpupool/internal/models/modelfile"
	"github.com/gpupool/gpupool/internal/site/program"
)

// This file has what keeps the callers of one engine apart.

// Isolation says how an engine's requests can reach each other, and so what the gateway must do about it.
type Isolation struct {
	// SaltsGeneration and SaltsPooling say on which routes only requests with the same cache_salt share the prefix cache.
	SaltsGeneration, SaltsPooling bool

	// TrustsMediaUUID says that the uuid of a picture or a sound replaces its hash, whatever the salt.
	TrustsMediaUUID bool

	// IDFields choose a request's ID in the engine, with which it can abort others.
	IDFields []string

	// NoRAMCache is set for an engine that ignores a salt, and keeps prompts in slots (see package slots). It is the
	// variable that turns off its other cache, which all slots share.
	NoRAMCache string

	// NoPrefixCache is set for an engine that takes no salt for pooling, and has no slots. It is the flag that turns off
	// its prefix cache.
	NoPrefixCache string
}

// CachesPooling reports whether a command's embeddings or scores use a cache that no salt divides, and that can be closed
// without cost to a model that chats. files may be zero.
func (k Kind) CachesPooling(command, env []string, files modelfile.Info) bool {
	args, inner := k.Unwrap(command, env)
	f, kind := parseFlags(args, k.isProgram), k.GuessModelKind(command, env, files)
	if flag := k.Isolation.NoPrefixCache; flag != "" {
		call, _ := ScriptCall(command) // A script takes no further flag.
		isChosen := f.has(flag, "--enable-hierarchical-cache")
		return call == "" && !isChosen && (kind == apitype.KindEmbedding || kind == apitype.KindReranking)
	}
	isEncoder := files.Path != "" && files.KV.None()
	if k.Isolation.NoRAMCache == "" || isEncoder {
		return false
	}
	// llama.cpp reuses a slot's prompt only if it pools the last token, as it does for a reranker with a KV cache in builds
	// after 9222 (server_slot::can_split in tools/server).
	switch pooling := cmp.Or(f.value("--pooling"), program.Getenv(inner, "LLAMA_ARG_POOLING"), program.Getenv(env, "LLAMA_ARG_POOLING")); {
	case kind == apitype.KindReranking:
		return true
	case pooling != "":
		return pooling == "last" || pooling == "rank"
	}
	return files.Task == modelfile.EmbedLast || files.Path == "" && kind == apitype.KindEmbedding
}

// SharesRAMCache reports whether a command of an engine with Isolation.NoRAMCache asks for that cache.
func (k Kind) SharesRAMCache(command, env []string) bool {
	args, inner := k.Unwrap(command, env)
	size := parseFlags(args, k.isProgram).value("-cram", "--cache-ram")
	const variable = "LLAMA_ARG_CACHE_RAM"
	size = cmp.Or(size, program.Getenv(inner, variable), program.Getenv(env, variable)) // A container gets the model's variables too.
	return size != "" && size != "0"
}

// NeverPools reports whether a command of llama.cpp refuses embeddings and scores, as it does unless it is started for them.
func (k Kind) NeverPools(command, env []string) bool {
	return k.EmbeddingEnv(command, env, modelfile.Info{}) != nil && k.EmbeddingEnv([]string{k.Program}, env, modelfile.Info{}) != nil
}

// SharesDiskCache reports whether all launches of a command keep llama.cpp's prompts in one directory. That is so inside
// sh -c and in a container's named volume, where gpupool cannot give each its own.
func SharesDiskCache(command, env []string) bool {
	if named, hostDir := llamaCPP().findDiskCache(command, env); named != "" && hostDir == "" {
		return true
	}
	return slices.ContainsFunc(WithoutScriptCall(command), func(word string) bool {
		return strings.Contains(word, " ") && containsAny(word, "--cache-disk", "-cdisk", "LLAMA_ARG_CACHE_DISK=")
	})
}

// MediaRules is what a command says of the media that requests may name.
type MediaRules struct {
	Files   bool     // it allows local files, which the engine confines to the directories that it was given
	Domains []string // if there are any, it allows only URLs with these hosts
}

func mediaRules(f flags) MediaRules {
	return MediaRules{
		Files:   f.has("--allowed-local|-media-paths", "--allow-local|-media-files", "--media-path"),
		Domains: f.last("--allowed-media|-domains"),
	}
}

// disableUsageStats keeps vLLM from reporting to its makers, unless the user has set the variable.
func (c *Command) disableUsageStats() { c.setEnvDefault("VLLM_NO_USAGE_STATS", "1") }
