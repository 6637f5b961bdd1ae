package engine

import (
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strings"

	"github.com/gpupool/gpupool/internal/site/program"
)

// LookPath finds a program as a shell in the directory dir would. It searches the PATH of env, and then
// that of this process.
func LookPath(name, dir string, env []string) (string, error) {
	if strings.Contains(name, "/") {
		if !filepath.IsAbs(name) && dir != "" {
			name = filepath.Join(dir, name)
		}
		return name, checkExecutable(name)
	}
	var searched []string
	for _, entry := range slices.Concat(filepath.SplitList(program.Getenv(env, "PATH")), filepath.SplitList(os.Getenv("PATH"))) {
		if !filepath.IsAbs(entry) || slices.Contains(searched, entry) {
			continue
		}
		if path := filepath.Join(entry, name); checkExecutable(path) == nil {
			return path, nil
		}
		searched = append(searched, entry)
	}
	return "", fmt.Errorf("program %q was not found in the server's PATH (%s): "+
		"give its absolute path, or for a model its Hugging Face ID, as in gpupool models add chat Qwen/Qwen3-8B",
		name, strings.Join(searched, ":"))
}

func checkExecutable(path string) error {
	info, err := os.Stat(path) //nolint:gosec // An operator named this program.
	switch {
	case err != nil:
		return fmt.Errorf("%s: the program cannot be run: %w", path, errors.Unwrap(err))
	case info.IsDir() || info.Mode()&0o111 == 0:
		return fmt.Errorf("the program %s is not an executable file", path)
	}
	return nil
}

// IsInputFile reports whether a word of an engine's command names weights, a script or a template, judging by its
// extension. Words that may not be plain paths, such as variables, globs and URLs, do not count.
func IsInputFile(word string) bool {
	extensions := []string{".gguf", ".safetensors", ".bin", ".pt", ".onnx", ".py", ".sh", ".jinja"}
	return slices.Contains(extensions, filepath.Ext(word)) && !strings.ContainsAny(word, "$*=,:{\n")
}

// FixedPort returns the port that a command hard-codes instead of using $PORT, such as "8000" for --port 8000. It
// returns "" if there is none. Unknown engines, scripts and container commands are not inspected.
func (k Kind) FixedPort(command []string) string {
	if !k.IsKnown() || IsScriptOrContainer(command) {
		return ""
	}
	if port := parseFlags(command, k.isProgram).value("--port"); !strings.Contains(port, "PORT") {
		return port
	}
	return ""
}

// Installed returns the path of each engine's program in this process's PATH, by the engine's kind.
// A PATH in env is searched first.
func Installed(env ...string) map[string]string {
	found := map[string]string{}
	for _, k := range kinds() {
		if path, err := LookPath(k.Program, "", env); k.IsKnown() && err == nil {
			found[k.Name] = path
		}
	}
	return found
}
