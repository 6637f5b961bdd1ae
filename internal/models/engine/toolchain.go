package engine

import (
	"cmp"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"os"
	"path/filepath"
	"slices"
	"strings"

	"github.com/gpupool/gpupool/internal/lazyregexp"
	"github.com/gpupool/gpupool/internal/site/program"
)

// vLLM and SGLang run Triton kernels. Before the first one, Triton compiles a C module that includes Python.h
// (triton/backends/nvidia/driver.c and triton/runtime/build.py in Triton 3.8). Their wheels bring neither a C compiler nor
// that header.

var (
	// shebang matches the interpreter of a console script. For a path that is long or has spaces, pip and uv write a
	// shell script whose second line names it.
	shebang = lazyregexp.New(`^#!(?:/bin/sh\n'''exec' ['"]?(/.*?)['"]? "\$0"|(/\S+))`)

	// venvHome matches the directory of the interpreter from which a virtualenv was made, in its pyvenv.cfg.
	venvHome = lazyregexp.New(`(?m)^home *= *(/.*?)\s*$`)
)

// toolchainGap is what Triton needs and was not found.
type toolchainGap struct {
	missing   []string
	deb, rpm  []string // the packages that have it
	isCertain bool     // the engine cannot start
}

func (g toolchainGap) String() string {
	text := strings.Join(g.missing, " and ") + ", with which Triton compiles a module at the engine's first start"
	if len(g.deb) == 0 {
		return text
	}
	return fmt.Sprintf("%s: sudo apt-get install %s (on RHEL: sudo dnf install %s)", text, strings.Join(g.deb, " "), strings.Join(g.rpm, " "))
}

// checkToolchain refuses an engine that is certain to fail in Triton.
func (k Kind) checkToolchain(in installation, env []string, hasDriver bool) error {
	usesTriton := hasDriver || in.version("triton") != "" // On fake GPUs, the engine may be a stand-in.
	if gap := k.findToolchainGap(in, env); gap.isCertain && usesTriton {
		return fmt.Errorf("its engine lacks %s", gap)
	}
	return nil
}

func (k Kind) findToolchainGap(in installation, env []string) (gap toolchainGap) {
	python := in.pythonOf(k.Name)
	if python == "" || strings.Contains(in.version(k.Name), "cpu") { // A build for CPUs has a version like 0.36.0+cpu.
		return gap
	}
	if cc := program.Getenv(env, "CC"); cc != "" && !in.hasProgram(cc, env) {
		gap.missing, gap.isCertain = []string{fmt.Sprintf("the C compiler %q (correct or unset CC)", cc)}, true
	} else if cc == "" && !in.hasProgram("gcc", env) && !in.hasProgram("clang", env) {
		gap = toolchainGap{[]string{"a C compiler (gcc or clang) in its PATH"}, []string{"gcc", "g++"}, []string{"gcc", "gcc-c++"}, true}
	}
	interpreter := in.interpreter()
	if base := in.basePrefix(interpreter); base != "" && !hasPythonHeader(base, python, env) {
		gap.missing = append(gap.missing, "Python's headers ("+filepath.Join(base, "include", "python"+python, "Python.h")+")")
		gap.deb = append(gap.deb, "python"+python+"-dev")
		gap.rpm = append(gap.rpm, strings.Replace("python"+python+"-devel", "3.9", "3", 1)) // RHEL 9's own Python is python3.
		// Python takes as its prefix the directory that has os.py (Modules/getpath.py), unless PYTHONHOME names another.
		isPrefix := matches(base, "lib*/python"+python+"/os.py") && program.Getenv(env, "PYTHONHOME") == ""
		gap.isCertain = gap.isCertain || isPrefix
	}
	// A shell script may set up a toolchain of its own, and a module that is in Triton's cache needs none.
	cache := cmp.Or(program.Getenv(env, "TRITON_CACHE_DIR"),
		filepath.Join(cmp.Or(program.Getenv(env, "TRITON_HOME"), program.Getenv(env, "HOME")), ".triton", "cache"))
	gap.isCertain = gap.isCertain && interpreter != "" && !matches(cache, "*/cuda_utils*.so")
	return gap
}

// hasProgram searches the engine's PATH, which extendPath begins with the directory of the engine's own program.
func (in installation) hasProgram(name string, env []string) bool {
	if strings.Contains(name, "/") {
		return !filepath.IsAbs(name) || checkExecutable(name) == nil // The engine's working directory is not known here.
	}
	dirs := append(filepath.SplitList(cmp.Or(program.Getenv(env, "PATH"), os.Getenv("PATH"))), filepath.Dir(in.program))
	return slices.ContainsFunc(dirs, func(dir string) bool { return checkExecutable(filepath.Join(dir, name)) == nil })
}

// interpreter returns the Python that runs the program, or "" if the program is not a Python script.
func (in installation) interpreter() string {
	path := in.program
	if m := shebang().FindStringSubmatch(readHead(path)); m != nil {
		path = cmp.Or(m[1], m[2])
	}
	if !isPython(path) {
		return ""
	}
	return path
}

// basePrefix returns the prefix of the Python that the environment was made from, or "" if that is unknown.
func (in installation) basePrefix(interpreter string) string {
	path, err := filepath.EvalSymlinks(interpreter)
	if interpreter == "" || err != nil {
		path = in.program
	}
	// The path is still inside a virtualenv if that has a copy of the interpreter.
	if m := venvHome().FindStringSubmatch(readHead(filepath.Join(path, "..", "..", "pyvenv.cfg"))); m != nil {
		path = filepath.Join(m[1], "python3")
		if target, err := filepath.EvalSymlinks(path); err == nil {
			path = target
		}
	} else if !isPython(path) {
		return ""
	}
	return filepath.Dir(filepath.Dir(path))
}

// hasPythonHeader reports whether the compiler may find Python.h, in Python's own directory or in those that it is told of.
func hasPythonHeader(base, python string, env []string) bool {
	dirs := slices.Concat([]string{filepath.Join(base, "include", "python"+python)},
		filepath.SplitList(program.Getenv(env, "CPATH")), filepath.SplitList(program.Getenv(env, "C_INCLUDE_PATH")))
	return slices.ContainsFunc(dirs, func(dir string) bool {
		_, err := os.Stat(filepath.Join(dir, "Python.h"))
		return !errors.Is(err, fs.ErrNotExist)
	})
}

func matches(dir, pattern string) bool {
	found, _ := fs.Glob(os.DirFS(dir), pattern) // A malformed pattern matches nothing.
	return len(found) > 0
}

// readHead returns the start of a regular file, or "" if it cannot be read.
func readHead(path string) string {
	if info, err := os.Stat(path); err != nil || !info.Mode().IsRegular() {
		return ""
	}
	f, err := os.Open(path)
	if err != nil {
		return ""
	}
	defer f.Close()
	head, _ := io.ReadAll(io.LimitReader(f, 4096))
	return string(head)
}
