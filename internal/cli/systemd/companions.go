package systemd

import (
	"context"
	_ "embed"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"os/exec"
	"os/user"
	"path/filepath"
)

// The files that are installed beside the service's unit.
const (
	tasksName     = "gpupool-tasks.service"
	tasksUnitFile = "/etc/systemd/system/" + tasksName
	sliceFile     = "/etc/systemd/system/system.slice.d/gpupool.conf"
	logindFile    = "/etc/systemd/logind.conf.d/gpupool.conf"
)

//go:embed gpupool-tasks.service
var tasksUnitText string

const sliceText = `# Written by gpupool service install. A task's memory.low counts only as far as each cgroup above it has one.
[Slice]
MemoryLow=80%
`

const logindText = `# Written by gpupool service install. By default, logind deletes a user's shared memory and semaphores
# when they log out, also those of their running tasks.
[Login]
RemoveIPC=no
`

// writeAuxiliaryFiles writes gpupool-tasks.service, which preempts tasks at shutdown, and the drop-ins for system.slice
// and logind. It reports whether systemd needs a daemon-reload.
func (i Installer) writeAuxiliaryFiles(ctx context.Context, u Unit) (changed bool, err error) {
	text, err := u.render(tasksUnitText)
	if err != nil {
		return false, err
	}
	tasksChanged, err1 := i.write(tasksUnitFile, text)
	sliceChanged, err2 := i.write(sliceFile, sliceText)
	logindChanged, err3 := i.write(logindFile, logindText)
	if logindChanged {
		i.reloadLogind(ctx)
	}
	return tasksChanged || sliceChanged, errors.Join(err1, err2, err3)
}

// reloadLogind sends SIGHUP, because the logind of systemd 252 has no reload command.
func (i Installer) reloadLogind(ctx context.Context) {
	_ = i.systemctl(ctx, "kill", "--signal=HUP", "systemd-logind.service") // If it is not running, it reads the file when it starts.
}

// remove deletes an installed file, and its drop-in directory if that is then empty.
func (i Installer) remove(path string) error {
	if _, err := os.Stat(i.path(path)); errors.Is(err, fs.ErrNotExist) {
		return nil
	}
	i.logf("remove %s", path)
	if i.DryRun {
		return nil
	}
	if err := os.Remove(i.path(path)); err != nil {
		return fmt.Errorf("%w: uninstall as root: sudo gpupool service remove", err)
	}
	if dir := filepath.Dir(i.path(path)); filepath.Ext(dir) == ".d" {
		_ = os.Remove(dir)
	}
	return nil
}

// ModelsUser is the system user that inference engines run as, so that no task can read their environment.
const ModelsUser = "gpupool-models"

// AddModelsUser creates ModelsUser, with a home directory for the engines' caches.
func (i Installer) AddModelsUser(ctx context.Context) error {
	const home = "/var/lib/" + ModelsUser
	i.logf("create the system user %s, with the home directory %s", ModelsUser, home)
	if i.DryRun {
		return nil
	}
	// In sysusers.d(5) syntax, "u" creates a user, and "m" adds it to a group.
	lines := []string{fmt.Sprintf(`u %s - "gpupool inference engines" %s`, ModelsUser, home)}
	for _, group := range []string{"video", "render"} { // On some distributions these groups own the GPU device nodes.
		if _, err := user.LookupGroup(group); err == nil {
			lines = append(lines, fmt.Sprintf("m %s %s", ModelsUser, group))
		}
	}
	if err := sysusers(ctx, lines...); err != nil {
		return err
	}
	return i.ensureDataDir(Unit{User: ModelsUser, Data: home})
}

// AddGroup creates a system group, unless it exists.
func (i Installer) AddGroup(ctx context.Context, name string) error {
	if _, err := user.LookupGroup(name); err == nil {
		return nil
	}
	i.logf("create the group %s", name)
	if i.DryRun {
		return nil
	}
	return sysusers(ctx, "g "+name)
}

func sysusers(ctx context.Context, lines ...string) error {
	if out, err := exec.CommandContext(ctx, "systemd-sysusers", append([]string{"--inline"}, lines...)...).CombinedOutput(); err != nil {
		return fmt.Errorf("systemd-sysusers %q: %w: %s; install as root: sudo gpupool service install", lines, err, out)
	}
	return nil
}

// PreemptTasks ends the tasks of a stopped service as a shutdown does. They are requeued if it is installed again.
func (i Installer) PreemptTasks(ctx context.Context, u Unit) error {
	i.logf("preempt all tasks, and wait for their grace periods")
	if i.DryRun {
		return nil
	}
	// __shim is the hidden command of the processes that supervise tasks. It works without a server.
	if out, err := exec.CommandContext(ctx, u.Binary, "__shim", "shutdown", u.Data+"/run").CombinedOutput(); err != nil {
		return fmt.Errorf("cannot preempt the tasks: %w: %s", err, out)
	}
	return nil
}
