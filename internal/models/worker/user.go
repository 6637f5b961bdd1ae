package worker

import (
	"cmp"
	"context"
	"fmt"
	"os"
	"os/exec"
	"syscall"
	"time"

	"github.com/gpupool/gpupool/internal/core/work"
	"github.com/gpupool/gpupool/internal/models/engine"
	"github.com/gpupool/gpupool/internal/models/worker/protocol"
	"github.com/gpupool/gpupool/internal/site/people"
)

// resolveUser returns an engine's Unix user, which is nil for the worker's own, and the environment that it inherits.
func resolveUser(e protocol.Engine) (*work.User, []string, error) {
	u := e.RunAs
	if u == nil || int(u.UID) == os.Geteuid() {
		return nil, os.Environ(), nil
	}
	// A named user must still have the same UID on this machine, because UIDs can be reassigned. A UID without a name
	// needs no account.
	local, err := people.Resolve(u.User)
	if err != nil && u.Name != "" {
		return nil, nil, err
	}
	if !local.OwnsHome() { // u.Home is the fallback for a user without a home directory.
		local.Home = u.Home
		if err := people.MakeHome(u.Home, &u.User); err != nil {
			return nil, nil, fmt.Errorf("cannot create the home directory of its engines: %w", err)
		}
	}
	name := cmp.Or(u.Name, fmt.Sprint(u.UID))
	return &u.User, append(os.Environ(), "HOME="+local.Home, "USER="+name, "LOGNAME="+name), nil
}

// newCmd returns a command with the engine's PATH, directory, environment and user. Call it, and start the command,
// within people.As, so that files are accessed with that user's permissions.
func (p *process) newCmd(ctx context.Context, args []string) (*exec.Cmd, error) {
	path, err := engine.LookPath(args[0], p.dir, p.command.Env)
	if err != nil {
		return nil, permanentError{err}
	}
	cmd := exec.CommandContext(ctx, path)
	cmd.Args, cmd.Env = args, p.command.Env
	cmd.Dir = p.dir
	cmd.WaitDelay = time.Second
	cmd.SysProcAttr = &syscall.SysProcAttr{Setpgid: true}
	if u := p.user; u != nil {
		cmd.SysProcAttr.Credential = &syscall.Credential{Uid: u.UID, Gid: u.GID, Groups: u.Groups}
	}
	return cmd, nil
}
