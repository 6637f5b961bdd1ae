// Package inspect reads a model's files for the server, in a child process that runs as the engine's Unix user. A hung
// mount then blocks only the child, and no error can quote a file that the user cannot read. Each call starts one
// short-lived process of the same executable, so the messages need no versioning.
package inspect

import (
	"bytes"
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"os/exec"
	"path/filepath"
	"syscall"
	"time"

	"github.com/gpupool/gpupool/internal/core/work"
	"github.com/gpupool/gpupool/internal/models/engine"
	"github.com/gpupool/gpupool/internal/models/modelfile"
)

// Command is the first argument with which gpupool runs Main.
const Command = "__inspect"

// timeout ends a child whose files do not respond.
const timeout = time.Minute

// ErrTimeout means that reading the files did not finish in time.
var ErrTimeout = errors.New("its files have not responded yet: check the file system that they are on")

// Request says what to inspect. Empty fields are skipped.
type Request struct {
	User *work.User // nil is the server's own
	Dir  string     // the engine's working directory
	Env  []string   // the engine's environment

	Program string   // must be executable
	Paths   []string // must be readable

	// These are for engine.Kind.Preflight.
	Engine, Driver string
	Command        []string

	Source, Revision string // of a model; see modelfile.Read
	Adapter          string // of that model
}

// Files describes the model of a Request, and its adapter.
type Files struct {
	modelfile.Info
	Adapter modelfile.AdapterInfo
}

type reply struct {
	Files    Files
	Error    string
	NotLocal bool
}

// Run answers a request in a child, which is killed when ctx ends. program is gpupool's executable. Without one, as in
// a server that is embedded in a test, the files are read by this process.
func (q Request) Run(ctx context.Context, program string) (Files, error) {
	if program == "" {
		return q.read()
	}
	ctx, cancel := context.WithTimeout(ctx, timeout)
	defer cancel()
	input, _ := json.Marshal(q)                         // It has only strings and numbers.
	child := exec.CommandContext(ctx, program, Command) //nolint:gosec // It is gpupool itself.
	child.Stdin = bytes.NewReader(input)
	child.Env = []string{"PATH=" + os.Getenv("PATH")}
	output, err := child.Output()
	var r reply
	switch err = cmp.Or(err, json.Unmarshal(output, &r)); {
	case ctx.Err() != nil:
		err = ErrTimeout
	case err != nil:
		err = fmt.Errorf("the process that reads its files failed: %w", err)
	case r.NotLocal:
		err = modelfile.ErrNotLocal
	case r.Error != "":
		err = errors.New(r.Error)
	}
	return r.Files, err
}

// Main is the child. It drops its privileges itself, because the user may be unable to execute gpupool's file.
func Main() int {
	time.AfterFunc(2*timeout, func() { os.Exit(1) }) // The server may have died.
	var q Request
	var r reply
	err := json.NewDecoder(os.Stdin).Decode(&q)
	if u := q.User; u != nil {
		var groups []int
		for _, group := range u.Groups {
			groups = append(groups, int(group))
		}
		// All three calls run in order, and the first error is kept. Setuid gives up root, so it comes last.
		err = cmp.Or(err, syscall.Setgroups(groups), syscall.Setgid(int(u.GID)), syscall.Setuid(int(u.UID)))
	}
	if err == nil {
		r.Files, err = q.read()
	}
	if errors.Is(err, fs.ErrPermission) && q.User != nil {
		err = fmt.Errorf("its engine runs as user %s, who cannot read %w: "+
			"open that path and its parents (chmod o+rX PATH), or give --user with their owner",
			cmp.Or(q.User.Name, fmt.Sprint(q.User.UID)), err)
	}
	if err != nil {
		r.Error = err.Error()
		r.NotLocal = errors.Is(err, modelfile.ErrNotLocal)
	}
	_ = json.NewEncoder(os.Stdout).Encode(r) // The server notices a missing reply.
	return 0
}

func (q Request) read() (f Files, err error) {
	if q.Program != "" {
		program, err := engine.LookPath(q.Program, q.Dir, q.Env)
		if err != nil {
			return f, err
		}
		q.Paths = append(q.Paths, program)
	}
	for _, path := range q.Paths {
		const readable = 4 // R_OK
		switch err := syscall.Access(path, readable); {
		case path == "" || err == nil: // The path is unset or readable.
		case errors.Is(err, fs.ErrNotExist):
			return f, errors.New(path + " does not exist on the server's machine")
		default:
			return f, fmt.Errorf("%s: %w", path, err)
		}
	}
	if kind, err := engine.Find(q.Engine); err == nil {
		ctx, cancel := context.WithTimeout(context.Background(), timeout/6)
		defer cancel()
		return f, kind.Preflight(ctx, q.Command, q.Env, q.Driver)
	}
	if source := q.Source; source != "" {
		// Resolve a relative source against Dir only if it exists there, since it may also be a Hugging Face model ID.
		if _, err := os.Stat(filepath.Join(q.Dir, source)); err == nil && !filepath.IsAbs(source) {
			source = filepath.Join(q.Dir, source)
		}
		f.Info, err = modelfile.Read(source, q.Revision, q.Env)
	}
	if q.Adapter != "" { // If the base model was unreadable, that error is dropped and the adapter is checked alone.
		f.Adapter, err = modelfile.ReadAdapter(q.Adapter, f.Info)
	}
	return f, err
}
