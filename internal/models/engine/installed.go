package engine

import (
	"cmp"
	"io/fs"
	"os"
	"path/filepath"
	"slices"
	"strings"
)

// installation is the Python environment of an engine's program: a virtualenv, a conda environment, ~/.local or
// /usr/local. It is examined without running anything in it, because the caller may be root and the files another user's.
// The zero value has no packages.
type installation struct {
	program string
	prefix  string // holds bin and lib
}

// findInstallation returns the environment around a command's program. A launcher, which chooses its own, has none.
func findInstallation(command, env []string) installation {
	path := programPath(command, env)
	if name := filepath.Base(path); name != "vllm" && name != "sglang" && !isPython(name) {
		return installation{}
	}
	return installation{program: path, prefix: filepath.Dir(filepath.Dir(path))}
}

func isPython(path string) bool { return strings.HasPrefix(filepath.Base(path), "python") }

// metadataDir returns the dist-info directory of the one package that matches a pattern, or "" if none or several do.
func (in installation) metadataDir(name string) string {
	if in.prefix == "" {
		return ""
	}
	var dirs []string
	found, _ := fs.Glob(os.DirFS(in.prefix), "lib*/python3.*/*-packages/"+name+"-*.dist-info") // The pattern is well-formed.
	for _, match := range found {
		// A virtualenv links lib64 to lib, and conda links python3.1 to the real directory.
		if dir, err := filepath.EvalSymlinks(filepath.Join(in.prefix, filepath.Dir(match))); err == nil {
			dirs = append(dirs, filepath.Join(dir, filepath.Base(match)))
		}
	}
	if slices.Sort(dirs); len(slices.Compact(dirs)) != 1 {
		return ""
	}
	return dirs[0]
}

// version returns the version of a package, or "" if that is uncertain.
func (in installation) version(name string) string {
	_, version, _ := strings.Cut(strings.TrimSuffix(filepath.Base(in.metadataDir(name)), ".dist-info"), "-")
	return version
}

// pythonOf returns the version of Python for which a package is installed, such as "3.11", or "" if that is uncertain.
func (in installation) pythonOf(name string) string {
	if version, found := strings.CutPrefix(filepath.Base(filepath.Dir(filepath.Dir(in.metadataDir(name)))), "python"); found {
		return version
	}
	return ""
}

// installedVLLM returns the version of the package beside the command's program, or "" if that is uncertain.
func installedVLLM(c *Command) string { return findInstallation(c.Args, c.Env).version("vllm") }

// isVLLMAtLeast reports whether every known version is at least 0.minor. cmp.Or replaces an unknown one ("") with the
// other, so a single known version decides alone.
func (c *Command) isVLLMAtLeast(minor int) bool {
	return versionAtLeast(cmp.Or(c.installed, c.setup.Version), 0, minor) && versionAtLeast(cmp.Or(c.setup.Version, c.installed), 0, minor)
}
