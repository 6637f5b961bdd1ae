package engine

import (
	"cmp"
	"path/filepath"
	"strings"
)

// installedVLLM returns the version of the package beside the command's program, or "" if that is uncertain. It only
// lists directories, because the caller may be root and the files another user's.
func installedVLLM(c *Command) string {
	path := programPath(c.Args, c.Env)
	if name := filepath.Base(path); name != "vllm" && !strings.HasPrefix(name, "python") { // A launcher chooses its own environment.
		return ""
	}
	// The pattern leaves out python3.1, which conda links to the real directory. A malformed one matches nothing.
	found, _ := filepath.Glob(filepath.Clean(path + "/../../lib/python3.??/*-packages/vllm-*.dist-info"))
	if len(found) != 1 {
		return ""
	}
	return strings.TrimSuffix(strings.TrimPrefix(filepath.Base(found[0]), "vllm-"), ".dist-info")
}

// isVLLMAtLeast reports whether every known version is at least 0.minor. cmp.Or replaces an unknown one ("") with the
// other, so a single known version decides alone.
func (c *Command) isVLLMAtLeast(minor int) bool {
	return versionAtLeast(cmp.Or(c.installed, c.setup.Version), 0, minor) && versionAtLeast(cmp.Or(c.setup.Version, c.installed), 0, minor)
}
