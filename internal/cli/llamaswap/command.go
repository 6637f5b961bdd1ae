package llamaswap

import (
	"errors"
	"net"
	"net/url"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strconv"
	"strings"

	"github.com/billziss-gh/golib/shlex"

	"github.com/gpupool/gpupool/client/apitype"
	"github.com/gpupool/gpupool/internal/input"
	"github.com/gpupool/gpupool/internal/lazyregexp"
	"github.com/gpupool/gpupool/internal/models/engine"
)

const portMacro = "${PORT}"

var (
	commentLine      = lazyregexp.New(`(?m)^[ \t]*#.*\n?`)
	lineContinuation = lazyregexp.New(`(?m)\\[ \t]*$`)
	windowsProgram   = lazyregexp.New(`^\s*"?[A-Za-z]:\\`)

	// quotedOrEscaped matches the parts of a command in which a # is meant literally.
	quotedOrEscaped = lazyregexp.New(`(?s)"(\\.|[^"\\])*"|'[^']*'|\\.`)
	trailingComment = lazyregexp.New(`\s#`)
)

// readCommand splits a command with llama-swap's rules and its lexer. No shell is involved.
func (s section) readCommand(n *input.Node, key string) ([]string, error) {
	var text string
	// Strip comments before expanding macros, because they may mention macros. They are stripped again below, because a
	// macro's value may contain comments.
	if err := s.decodeValue(withText(n, commentLine().ReplaceAllString(n.Text, "")), key, &text); err != nil || n.Null {
		return nil, err // An absent command is not an error here.
	}
	const maxBytes = 64 << 10 // bounds the lexer's memory
	if len(text) > maxBytes {
		return nil, n.Errorf("%s: expected a command of at most %d KiB, got %d KiB: move it into a script",
			key, maxBytes>>10, len(text)>>10)
	}
	text = lineContinuation().ReplaceAllString(commentLine().ReplaceAllString(text, ""), " ")
	if strings.Contains(text, "\u00a0") {
		s.note(key, "has a no-break space (U+00A0), which does not separate arguments: replace it with a space")
	}
	if trailingComment().MatchString(quotedOrEscaped().ReplaceAllString(text, "x")) {
		s.note(key, "has a # among its arguments. As in llama-swap, that begins no comment, so the program gets it and "+
			"the words after it: remove the remark, or move it above %s", key)
	}
	if windowsProgram().MatchString(text) {
		return nil, n.Errorf("%s: this is a Windows command: change its paths to those on the gpupool server", key)
	}
	return shlex.Posix.Split(text), nil
}

var containerRun = lazyregexp.New(`(^|[\s/])(docker|podman|nerdctl)\s(.*\s)?run\s`)

// isContainer reports whether a command starts a container, in which paths and ports mean something else.
func isContainer(command []string) bool {
	return containerRun().MatchString(strings.Join(command, " "))
}

// adaptPort makes the engine listen on the port that gpupool assigns, in place of the fixed one in proxy.
// proxy is llama-swap's setting for the URL at which it reaches the engine.
func (s section) adaptPort(spec *apitype.ModelSpec, proxy string) error {
	port, err := s.fixedPort(proxy)
	if err != nil {
		return err
	}
	usesPort := func(word string) bool { return strings.Contains(word, portMacro) }
	switch {
	case slices.ContainsFunc(spec.Command, usesPort):
		if port != "" {
			s.note("proxy", "ignored its port %s, because cmd uses ${PORT}", port)
		}
	case port != "" && replacePort(spec, port): // On a match, replacePort has rewritten spec.
		s.note("proxy", "replaced the fixed port with ${PORT}")
	case !isContainer(spec.Command) && slices.Contains([]string{"llama-server", "vllm"}, filepath.Base(spec.Command[0])):
		spec.Command = append(spec.Command, "--port", portMacro)
		s.note("cmd", "added --port ${PORT}")
	case isContainer(spec.Command) && engine.Detect(spec.Command) != "command": // gpupool publishes its port.
	case !slices.ContainsFunc(spec.Env, usesPort):
		return errors.New("cmd does not set the engine's port: gpupool assigns it, so pass ${PORT} to the engine or to the script that starts it")
	}
	// gpupool substitutes ${PORT} only in the command, so move the variables that use it into an env prefix.
	if slices.ContainsFunc(spec.Env, usesPort) {
		moved := slices.DeleteFunc(slices.Clone(spec.Env), func(entry string) bool { return !usesPort(entry) })
		spec.Command = slices.Concat([]string{"env"}, moved, spec.Command)
		spec.Env = slices.DeleteFunc(spec.Env, usesPort)
	}
	return nil
}

// fixedPort returns the port of a proxy URL, or "" if that is ${PORT}.
func (s section) fixedPort(proxy string) (string, error) {
	if proxy == "" {
		return "", nil
	}
	u, err := url.Parse(strings.ReplaceAll(strings.TrimSpace(proxy), ":"+portMacro, ""))
	if err != nil || u.Scheme != "http" || u.Host == "" {
		return "", errors.New("proxy: expected a plain HTTP URL such as http://127.0.0.1:${PORT}")
	}
	if ip := net.ParseIP(u.Hostname()); u.Hostname() != "localhost" && !ip.IsLoopback() && !ip.IsUnspecified() {
		s.note("proxy", "ignored the host %s: gpupool connects to 127.0.0.1", u.Hostname())
	}
	if strings.Trim(u.Path, "/") != "" {
		s.note("proxy", "ignored the path %s: requests reach the engine at their own path", u.Path)
	}
	return u.Port(), nil
}

// replacePort rewrites a port where an option or variable names it, so that -c 8192 is not taken for
// port 8192. For a container with a published port it rewrites only the host's side.
func replacePort(spec *apitype.ModelSpec, port string) bool {
	const sep = "\x00" // between words; inside a shell command they are separated by spaces
	// Each pattern captures the text before and after the port. Only the first pattern that matches is applied.
	// This one matches "-p 8080:80" and "--publish 127.0.0.1:8080:80".
	published := regexp.MustCompile(`((?:^|[\s\x00])(?:-p|--publish)[\s\x00=]*(?:[\d.]+:|\[[\da-f:]+\]:)?)` + port + `(:\d)`)
	// This one matches "--port 8080", "PORT=8080", "-p 8080" and "--listen 0.0.0.0:8080".
	option := regexp.MustCompile(`(?i)((?:port|[\s\x00]-p)[\s\x00=]+["']?|(?:listen|bind|addr|address|host)[\s\x00=]+[^\s\x00]*:)` + port + `($|\D)`)
	replace := func(pattern *regexp.Regexp, words *[]string) bool {
		line := strings.Join(*words, sep)
		if !pattern.MatchString(line) {
			return false
		}
		// The extra $ escapes that of ${PORT} in the replacement template.
		*words = strings.Split(pattern.ReplaceAllString(line, "${1}$"+portMacro+"${2}"), sep)
		return true
	}
	positional := regexp.MustCompile(`((?:^|\x00)[^-\x00][^\x00]*\x00)` + port + `($|\x00)`) // as in: run.sh 8080
	return replace(published, &spec.Command) ||
		replace(option, &spec.Command) ||
		replace(option, &spec.Env) ||
		replace(positional, &spec.Command)
}

var selectsGPUs = lazyregexp.New(`(?:^|\s)(--gpus|--device|-dev|--device-draft|-devd|--main-gpu|-mg|(?:CUDA|NVIDIA)_VISIBLE_DEVICES)[\s=]`)

// adaptGPUs replaces a selection of specific GPUs with a GPU count, because gpupool chooses the devices. For
// llama.cpp, the server reads the selection itself.
func (s section) adaptGPUs(spec *apitype.ModelSpec) {
	if kindOf(spec).SplitsLayers {
		return
	}
	count := 0
	// dropDevices reports whether an entry selects GPUs. If so, it also stores their number in count.
	dropDevices := func(entry string) bool {
		list, found := strings.CutPrefix(entry, "CUDA_VISIBLE_DEVICES=")
		if !found || strings.Trim(list, `"'`) == "" || list == "-1" { // "" and "-1" hide all GPUs; keep them.
			return false
		}
		count = strings.Count(list, ",") + 1
		s.note("env", "dropped CUDA_VISIBLE_DEVICES and kept the number of GPUs: the pool chooses which")
		return true
	}
	spec.Env = slices.DeleteFunc(spec.Env, dropDevices)
	if filepath.Base(spec.Command[0]) == "env" && !isContainer(spec.Command) {
		spec.Command = slices.DeleteFunc(spec.Command, dropDevices)
	}
	// llama.cpp's --tensor-split has one proportion for each GPU, as in 3,1.
	if i := slices.IndexFunc(spec.Command, func(word string) bool { return word == "-ts" || word == "--tensor-split" }); i >= 0 && i+1 < len(spec.Command) {
		count = max(count, len(strings.FieldsFunc(spec.Command[i+1], func(r rune) bool { return r == ',' || r == '/' })))
	}
	for _, match := range selectsGPUs().FindAllStringSubmatch(strings.Join(spec.Command, " "), -1) {
		if c := engine.FindContainer(spec.Command); c != nil && c.Image != "" && (match[1] == "--gpus" || strings.HasSuffix(match[1], "DEVICES")) {
			continue // The worker replaces these.
		}
		s.note("cmd", "kept %s: check that it selects only the GPUs that the pool assigns ($CUDA_VISIBLE_DEVICES)", match[1])
	}
	switch {
	case s.MaxGPUs > 0 && count > s.MaxGPUs:
		s.note("gpus", "it used %d GPUs, and no host has more than %d: sized from the model's files instead", count, s.MaxGPUs)
	case count > 1:
		spec.GPUs = strconv.Itoa(count)
	}
}

// adaptPaths keeps paths that are relative to s.Dir working. If the commands or the environment name a file in s.Dir, it
// becomes the working directory. Arguments that consist of such a path are also made absolute,
// so that the server can read the model's files.
func (s section) adaptPaths(spec *apitype.ModelSpec) {
	exists := func(path string) bool {
		if path == "" || filepath.IsAbs(path) {
			return false
		}
		_, err := os.Stat(filepath.Join(s.Dir, path))
		return err == nil
	}
	all := strings.Join(slices.Concat(spec.Command, spec.StopCommand, spec.Env), " ")
	parts := strings.FieldsFunc(all, func(r rune) bool { return strings.ContainsRune(" \t\n=:,;'\"", r) })
	if slices.ContainsFunc(append(parts, spec.Command...), exists) {
		spec.Dir = s.Dir
	}
	if isContainer(spec.Command) {
		return
	}
	for i, word := range spec.Command {
		if (strings.Contains(word, "/") || filepath.Ext(word) == ".gguf") && exists(word) {
			spec.Command[i] = filepath.Join(s.Dir, word)
		}
	}
}

func kindOf(spec *apitype.ModelSpec) engine.Kind {
	kind, _ := engine.Find(engine.Detect(spec.Command)) // Detect returns only known names.
	return kind
}
