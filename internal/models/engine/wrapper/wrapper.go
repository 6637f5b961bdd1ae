// Package wrapper makes a shell script that ends in an inference engine as controllable as the engine's own command.
//
// When the model is added, [Trace] finds the engine's command in a dry run of the script, so that the server can size
// it. At each start, the script's real shell runs a copy in which [Rewrite] has put a launcher before that line. The
// launcher sees the arguments and the environment as they really are, and adds gpupool's options to them.
package wrapper

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"time"

	"mvdan.cc/sh/v3/expand"
	"mvdan.cc/sh/v3/interp"
	"mvdan.cc/sh/v3/syntax"

	"github.com/gpupool/gpupool/internal/lazyregexp"
	"github.com/gpupool/gpupool/internal/models/engine"
)

var (
	shellName = lazyregexp.New(`(^|[/ ])(ba|da)?sh($| )`)

	delegation = lazyregexp.New(`^((ba)?sh )?\S+\.sh\b|compose .*\bup\b`)

	// readOnlyTool matches the programs that a dry run really runs, because scripts compute paths with them.
	readOnlyTool = lazyregexp.New(`^(dirname|basename|realpath|readlink|cat|grep|cut|tr|head|wc|ls|seq|id|uname|nproc)$`)

	// watchingTool matches what a script may run after its engine. Anything else may be a server in front of it.
	watchingTool = lazyregexp.New(`^(sleep|curl|wget|jq|tee|tail|date|ps|rm|sed|awk|sudo|hostname|docker|podman|nvidia-smi)$`)
)

// script is a parsed shell script.
type script struct {
	shell []string // its interpreter, with options
	args  []string // $0, $1 and so on
	path  string   // "" if its text is in the command
	text  string
	file  *syntax.File
	calls []*syntax.CallExpr // the commands that have a program, in the order of the text
}

// read parses the script of a command such as ./serve.sh, bash serve.sh or sh -c TEXT. It returns nil for any other.
// kept, if there is one, stands in for the file.
func read(command []string, dir string, env []string, kept ...engine.Text) *script {
	s := &script{args: command}
	if len(command) > 1 && shellName().MatchString(command[0]) {
		s.shell, s.args = command[:1], command[1:]
	}
	if engine.IsScript(command) && len(command) > 2 {
		s.shell, s.text, s.args = command[:2], command[2], command[3:]
	} else if len(command) > 0 {
		path := s.args[0]
		if s.shell != nil && !strings.Contains(path, "/") {
			path = "./" + path
		}
		path, _ = engine.LookPath(path, dir, env) // A script that is given to a shell need not be executable.
		var text []byte
		if len(kept) > 0 {
			path, text = kept[0].Path, kept[0].Content
		} else if info, err := os.Stat(path); err != nil || !info.Mode().IsRegular() || info.Size() > 1<<20 {
			return nil
		} else {
			text, _ = os.ReadFile(path) // An empty script starts no engine.
		}
		s.path = path
		s.text, s.args = string(text), append([]string{path}, s.args[1:]...)
		if line, _, _ := strings.Cut(s.text, "\n"); s.shell == nil && strings.HasPrefix(line, "#!") {
			s.shell = strings.Fields(line[2:])
		}
	}
	// The copy that runs is in another directory, but $0 is still the original.
	s.text = strings.NewReplacer("{BASH_SOURCE[0]", "{0", "{BASH_SOURCE", "{0", "$BASH_SOURCE", "$0").Replace(s.text)
	var err error
	s.file, err = syntax.NewParser().Parse(strings.NewReader(s.text), cmp.Or(s.args...))
	if err != nil || !slices.ContainsFunc(s.shell, shellName().MatchString) {
		return nil
	}
	syntax.Walk(s.file, func(n syntax.Node) bool {
		if call, ok := n.(*syntax.CallExpr); ok && len(call.Args) > 0 {
			s.calls = append(s.calls, call)
		}
		return true
	})
	return s
}

// program returns the source text of the word that names a command's program, and its offset.
func (s *script) program(call *syntax.CallExpr) (string, uint) {
	word := call.Args[0]
	if len(call.Args) > 1 && slices.Contains([]string{"exec", "eval", "command"}, word.Lit()) {
		word = call.Args[1]
	}
	return s.text[word.Pos().Offset():word.End().Offset()], word.Pos().Offset()
}

// Rewrite takes a command that Trace has marked. It returns the script's text with the launcher before each call of the
// engine's program, and the command that runs this text once it is saved as path.
func Rewrite(command []string, dir string, env []string, launcher, path string, kept ...engine.Text) (text string, run []string, _ error) {
	program, _ := engine.ScriptCall(command)
	if s := read(command[2:], dir, env, kept...); s != nil {
		copied := uint(0)
		for _, call := range s.calls {
			if word, at := s.program(call); word == program && at >= copied {
				text += s.text[copied:at] + launcher + " "
				copied = at
			}
		}
		if text != "" { // The shell must outlast the SIGTERM of a preemption, and an engine that it left in the background.
			return text + s.text[copied:], slices.Concat(s.shell, []string{"-c", "trap '' TERM; . '" + path + "'; status=$?; wait; exit $status"}, s.args), nil
		}
	}
	return "", nil, fmt.Errorf("expected a readable shell script that runs %s, as when the model was added: restore it, or give the new command to gpupool models set", program)
}

// Find returns the file of a command's shell script, or "", and whether Trace might find an engine in the script. It runs
// nothing.
func Find(command []string, dir string, env []string) (path string, mayWrap bool) {
	if engine.Detect(command) != "command" {
		return "", false
	}
	s := read(command, dir, env)
	if s == nil {
		return "", false
	}
	text := fmt.Sprint(s.text, command, env)
	return s.path, engine.ImageKind(text) != "" || strings.Contains(text, "docker") || strings.Contains(text, "podman")
}

// Restore is Rewrite for a script that Trace has not marked: the command that it returns runs the kept text unchanged.
func Restore(command []string, path string, kept engine.Text) (text string, run []string) {
	s := read(command, "", nil, kept)
	if s == nil {
		return "", command
	}
	return s.text, slices.Concat(s.shell, []string{"-c", ". '" + path + "'"}, s.args)
}

// Trace returns the command, marked with its engine's if it is a script that ends in one (see engine.WithScriptCall).
// If a script mentions an engine and cannot be marked, advice says what to change. The dry run writes no file, and
// takes every program but a few read-only tools to succeed without running it.
func Trace(command []string, dir string, env []string) (marked []string, advice string) {
	s := read(command, dir, env)
	if s == nil || engine.Detect(command) != "command" { // A script that is named like its engine takes that engine's options.
		return command, ""
	}
	ctx, cancel := context.WithTimeout(context.Background(), 5*time.Second) // The script may wait for something in a loop.
	defer cancel()
	t := &tracer{script: s}
	t.run(ctx, dir, env)
	t.mu.Lock()
	defer t.mu.Unlock()
	if t.call != "" && t.follower == "" {
		return engine.WithScriptCall(command, t.call, t.engine), ""
	}
	const limits = "its engine will not be sized or put to sleep: "
	if t.call != "" {
		return command, limits + "the script must end in it, so move this out of the script: " + t.follower
	}
	if t.delegate != "" {
		return command, limits + "gpupool cannot follow the line " + t.delegate + ". Give models add the script or the docker run line behind it"
	}
	for i, line := range slices.Backward(strings.Split(s.text, "\n")) {
		if line = strings.TrimSpace(line); engine.ImageKind(line) != "" && line[0] != '#' && !strings.HasPrefix(line, "echo") {
			return command, fmt.Sprintf(limits+"a dry run of the script did not reach it. "+
				"Give the command of line %d (%s) to models add itself, with --port '$PORT'", i+1, line)
		}
	}
	return command, ""
}

// tracer records what a dry run would start. The parts of a pipeline call it concurrently.
type tracer struct {
	*script
	mu       sync.Mutex
	call     string   // the engine's program, as the script spells it
	engine   []string // its command
	follower string   // a later command that may be another server
	delegate string   // the last command that hands over to another script, or to Compose
}

// callKey is the variable that holds the source text of the current command's program. Each subshell has its own.
const callKey = "GPUPOOL_CALL"

// tracedPort is PORT in a dry run. It is a number, because scripts compute other ports from it.
const tracedPort = "59731"

var number = lazyregexp.New(`\d+`)

// withPortVariable puts $PORT back into a word, as in name_59731 or -p59731:80, but not into a longer number.
func withPortVariable(word string) string {
	return number().ReplaceAllStringFunc(word, func(digits string) string {
		if digits == tracedPort {
			return "$PORT"
		}
		return digits
	})
}

func (t *tracer) run(ctx context.Context, dir string, env []string) {
	defer func() { _ = recover() }() // The interpreter panics on some constructs that it lacks.
	syntax.Walk(t.file, func(n syntax.Node) bool {
		if statement, ok := n.(*syntax.Stmt); ok { // Commands must be seen in their order.
			statement.Background = false
		}
		return true
	})
	for _, call := range t.calls {
		word, _ := t.program(call)
		call.Assigns = append(call.Assigns, &syntax.Assign{
			Name: &syntax.Lit{Value: callKey}, Value: &syntax.Word{Parts: []syntax.WordPart{&syntax.SglQuoted{Value: word}}},
		})
	}
	r, err := interp.New(interp.Dir(dir), interp.Env(expand.ListEnviron(append(env, "PORT="+tracedPort)...)),
		interp.Params(append([]string{"--"}, t.args[min(1, len(t.args)):]...)...),
		interp.CallHandler(func(_ context.Context, args []string) ([]string, error) {
			if slices.Contains([]string{"trap", "ulimit", "umask", "kill", "wait", "disown", "hash"}, args[0]) { // It lacks these, or parts of them.
				args = []string{"true"}
			}
			if args[0] == "set" && len(args) > 1 && strings.HasPrefix(args[1], "-") && args[1] != "--" {
				args = []string{"set", "+eu"} // Lines fail here that depend on what an earlier program would have done.
			}
			return args, nil
		}),
		interp.OpenHandler(func(ctx context.Context, path string, flag int, _ os.FileMode) (io.ReadWriteCloser, error) {
			if flag != os.O_RDONLY {
				path, flag = os.DevNull, os.O_RDWR
			}
			return interp.DefaultOpenHandler()(ctx, path, flag, 0)
		}),
		interp.ExecHandlers(func(execute interp.ExecHandlerFunc) interp.ExecHandlerFunc {
			return func(ctx context.Context, args []string) error {
				if readOnlyTool().MatchString(args[0]) {
					return execute(ctx, args)
				}
				return t.record(interp.HandlerCtx(ctx), args)
			}
		}))
	if err == nil {
		r.Run(ctx, t.file) //nolint:errcheck // Only the commands that it reached matter.
	}
}

func (t *tracer) record(shell interp.HandlerContext, args []string) error {
	t.mu.Lock()
	defer t.mu.Unlock()
	args = slices.Clone(args)
	for i, word := range args {
		args[i] = withPortVariable(word)
	}
	command := []string{"env"}
	for name, v := range shell.Env.Each {
		if v.Exported && (name == "HF_HOME" || name == "HF_HUB_CACHE" || strings.HasPrefix(name, "LLAMA_ARG_")) {
			command = append(command, name+"="+withPortVariable(shell.Env.Get(name).String()))
		}
	}
	slices.Sort(command[1:])
	for _, word := range args { // The script may have changed its directory.
		if _, err := os.Stat(filepath.Join(shell.Dir, word)); err == nil && strings.ContainsAny(word, "/.") {
			word = filepath.Join(shell.Dir, word)
		}
		command = append(command, word)
	}
	call := shell.Env.Get(callKey).String()
	// A launcher cannot be put into a file that the script sources, nor on another host.
	switch isServer := engine.ServerKind(args, command) != "" && call != "." && call != "source"; {
	case slices.Equal(command, t.engine):
		return errors.New("the script restarts its engine in a loop")
	case t.call == "" && isServer:
		t.call, t.engine = call, command
	case t.call == "" && delegation().MatchString(strings.Join(args, " ")):
		t.delegate = strings.Join(args, " ")
	case t.call != "" && (isServer || !watchingTool().MatchString(args[0])):
		t.follower = cmp.Or(t.follower, strings.Join(args[:min(3, len(args))], " "))
	}
	return nil
}
