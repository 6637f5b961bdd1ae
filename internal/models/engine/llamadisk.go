package engine

import (
	"crypto/sha256"
	"fmt"
	"path/filepath"
	"slices"
	"strings"
)

// llama.cpp's --cache-disk keeps prompts in files that anyone may read, and an engine takes any file that suits its weights. So
// each launch of a model gets a private directory below the one that its user names. That one may be shared, or be /tmp.

const diskCacheVariable = "LLAMA_ARG_CACHE_DISK"

// DiskCachePrefix begins the names of all directories of the model with an API key.
func DiskCachePrefix(key string) string {
	return fmt.Sprintf("gpupool-%.8x-", sha256.Sum256([]byte("disk cache "+key)))
}

// DiskCacheName names the directory of the engines that may read each other's prompts, which have the same key and identity.
func DiskCacheName(key, identity string) string {
	return fmt.Sprintf("%s%.8x", DiskCachePrefix(key), sha256.Sum256([]byte(key+identity)))
}

// DiskCache returns the directory on the host that a command names with --cache-disk, or "" if it has none there.
func (k Kind) DiskCache(command, env []string) string {
	if !k.SharedContext {
		return ""
	}
	_, dir := k.findDiskCache(command, env)
	return dir
}

// findDiskCache returns the directory as the command names it, and where that is on the host.
func (k Kind) findDiskCache(command, env []string) (named, hostDir string) {
	_, args := ScriptCall(command)
	c := FindContainer(args)
	if c == nil || c.Image == "" {
		named = namedDiskCache(parseFlags(args, k.isProgram), env)
		return named, named
	}
	args, _, _ = c.engineCommand(k)
	named = namedDiskCache(parseFlags(args, k.isProgram), slices.Concat(env, c.env(env)))
	return named, c.hostDirectory(named)
}

// hostDirectory returns where a path in the container is on the host, or "" if it is in the container or in a named volume.
func (c *Container) hostDirectory(path string) string {
	if dir := c.translate(path, inContainer); path != "" && filepath.IsAbs(dir) {
		return dir
	}
	return ""
}

func namedDiskCache(f flags, env []string) (dir string) {
	if dir = f.value("-cdisk", "--cache-disk"); dir != "" {
		return dir
	}
	for _, entry := range slices.Concat(env, f.program) { // The program may follow "env NAME=VALUE".
		if value, found := strings.CutPrefix(entry, diskCacheVariable+"="); found {
			dir = value
		}
	}
	return dir
}

// DiskCacheLink is the path that a prepared command gives its engine, where a link to DiskCacheTarget must be made. llama.cpp
// would make a removed directory again, for all to read (common/file-lock.cpp), which it cannot do behind a link.
func (c *Command) DiskCacheLink() string { return filepath.Join(c.Dir, "disk-cache") }

// useOwnDiskCache points a llama.cpp at its own directory, if its user has given it a disk cache.
func useOwnDiskCache(c *Command, name string) {
	dir := namedDiskCache(c.userFlags, c.Env)
	if dir == "" || name == "" {
		return
	}
	c.DiskCache = filepath.Join(dir, name)
	c.DiskCacheTarget = c.DiskCache
	if c.userFlags.has("-cdisk", "--cache-disk") {
		c.Args = append(withoutOptions(c.Args, "-cdisk", "--cache-disk"), "--cache-disk", c.DiskCacheLink())
		return
	}
	entry := diskCacheVariable + "=" + c.DiskCacheLink() // Older builds ignore it, and would reject the flag.
	if i := slices.Index(c.Args, diskCacheVariable+"="+dir); i >= 0 {
		c.Args[i] = entry
	}
	c.addEnv(entry)
}

// HasDiskCache reports whether the engine of a prepared command saves its prompts when it ends, wherever that is.
func (c *Command) HasDiskCache() bool { return namedDiskCache(c.userFlags, c.Env) != "" }
