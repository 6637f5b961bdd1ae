package worker

import (
	"encoding/json"
	"fmt"
	"maps"
	"os"
	"os/exec"
	"path/filepath"
	"runtime"
	"slices"
	"strconv"

	"github.com/gpupool/gpupool/internal/models/engine"
	"github.com/gpupool/gpupool/internal/models/engine/wrapper"
	"github.com/gpupool/gpupool/internal/site/program"
)

// LaunchCommand is the first argument with which gpupool runs Launch.
const LaunchCommand = "__launch"

const launchVariable = "GPUPOOL_LAUNCH"

// launchOrder is what the worker tells the launcher in a script. After an upgrade the launcher is of a later release,
// so this type and engine.Setup only ever gain fields.
type launchOrder struct {
	Kind, Dir string
	Setup     engine.Setup
	Env       []string          // overrides what the script has set
	Copies    map[string]string `json:",omitempty"` // see keptFiles
}

// prepare extends p.command for its start. Package wrapper explains the case of a script.
func (p *process) prepare(setup engine.Setup) (err error) {
	script := p.command
	call, traced := engine.ScriptCall(script.Args)
	kept, path := keepEdited(p.texts, script.Dir), filepath.Join(script.Dir, "script")
	defer func() {
		maps.Copy(kept.files, p.command.Files)
		p.command.Files = kept.files
	}()
	p.command.Args, p.command.Files = withCopies(traced, kept.copies), maps.Clone(kept.files)
	if p.command, err = p.kind.Prepare(p.command, setup); err != nil {
		return err
	}
	p.hasDiskCache = p.command.HasDiskCache()
	if call == "" {
		if kept.script != nil {
			kept.files["script"], p.command.Args = wrapper.Restore(p.command.Args, path, kept.script[0])
		}
		return nil
	}

	// The traced command has shown which files and options the engine will get. The launcher prepares the real one.
	setup.OffloadMiB, setup.Memory.WholeGPU = p.command.OffloadMiB, p.command.SizesItself
	setup.Kernels, setup.Fallbacks = p.command.Kernels, nil
	p.command.DiskCache = ""
	order := launchOrder{p.kind.Name, script.Dir, setup, []string{"PORT=" + strconv.Itoa(p.port)}, kept.copies}
	if devices := program.Getenv(script.Env, visibleDevices); devices != "" {
		order.Env = append(order.Env, visibleDevices+"="+devices)
	}
	encoded, _ := json.Marshal(order) // It has only strings and numbers.
	self, err := os.Executable()
	if err != nil {
		return err
	}
	p.command.Env = append(slices.Clip(script.Env), launchVariable+"="+string(encoded), "GPUPOOL_LAUNCHER="+self)
	text, run, err := wrapper.Rewrite(script.Args, p.dir, script.Env, `"$GPUPOOL_LAUNCHER" `+LaunchCommand, path, kept.script...)
	if err != nil {
		return permanentError{err}
	}
	p.command.Args, kept.files["script"] = run, text
	return nil
}

// Launch replaces this process with a command of a script, and adds gpupool's options if it is the engine's.
// It returns only if that fails, with a shell's exit code for a missing program.
func Launch(args []string) int {
	fmt.Fprintln(os.Stderr, "gpupool: cannot start the script's command:", execPrepared(engine.Command{Args: args, Env: os.Environ()}))
	return 127
}

func execPrepared(c engine.Command) error {
	var order launchOrder
	if err := json.Unmarshal([]byte(os.Getenv(launchVariable)), &order); err != nil || len(c.Args) == 0 {
		return err
	}
	if kind, err := engine.Find(order.Kind); err == nil && engine.ServerKind(c.Args, c.Env) != "" {
		c.Dir, c.Env = order.Dir, append(c.Env, order.Env...)
		c.Args = withCopies(c.Args, order.Copies)
		if c, err = kind.PrepareCall(c, order.Setup); err != nil {
			return err
		}
		if err := makeDiskCache(c, "", order.Setup.Key, os.Geteuid()); err != nil {
			return err
		}
		c.Args = expand(c.Args, "PORT", program.Getenv(c.Env, "PORT"))
	}
	runtime.LockOSThread()
	return execute(c.Args, "", (&exec.Cmd{Env: c.Env}).Environ())
}
