package shim

import (
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"syscall"

	"github.com/gpupool/gpupool/internal/site/program"
	"github.com/gpupool/gpupool/internal/site/runner"
	"github.com/gpupool/gpupool/internal/site/shim/protocol"
)

// prepareWorkDir makes the member's own working directory, or takes over that of its last attempt here:
// what it saved there it finds again. A new one has the folder that came with the task.
func (s *shim) prepareWorkDir(upload string) (string, error) {
	u, dir := s.launch.User, s.dir.Path(protocol.DirWork)
	if u == nil {
		if s.reuseWorkDir(dir, func(id runner.ID) string {
			return protocol.DirOf(filepath.Dir(string(s.dir)), id).Path(protocol.DirWork)
		}) {
			return dir, nil
		}
		return dir, s.createWorkDir(dir, upload)
	}
	dir = s.launch.Work
	if err := os.MkdirAll(filepath.Dir(dir), 0o711); err != nil { //nolint:gosec // passed through, and not listed
		return "", fmt.Errorf("cannot create process.work_dir: %w", err)
	}
	if err := os.RemoveAll(dir); err != nil { // of one with this number, before the server's folder was made anew
		return "", err
	}
	if s.reuseWorkDir(dir, func(id runner.ID) string { return filepath.Join(filepath.Dir(dir), id.String()) }) {
		return dir, nil
	}
	return dir, s.createWorkDir(dir, upload)
}

// createWorkDir makes the directory whole or not at all: the next attempt takes over what is there.
func (s *shim) createWorkDir(dir, upload string) error {
	fresh := dir + ".new"
	err := errors.Join(os.RemoveAll(fresh), os.Mkdir(fresh, 0o700))
	if u := s.launch.User; err == nil && u != nil {
		err = os.Chown(fresh, int(u.UID), int(u.GID))
	}
	if err == nil {
		err = s.unpack(upload, fresh)
	}
	if err == nil {
		err = os.WriteFile(s.dir.Path(protocol.FileMade), nil, 0o600)
	}
	if err == nil {
		err = os.Rename(fresh, dir)
	}
	return err
}

// reuseWorkDir moves the working directory of an earlier attempt to where this one has its own. Another
// user's is left alone: it is of a task that had the same number before the server's folder was made
// anew.
func (s *shim) reuseWorkDir(dir string, of func(runner.ID) string) bool {
	for id := s.launch.Spec.ID; id.Epoch > 1; {
		id.Epoch--
		info, err := os.Lstat(of(id))
		if err != nil || !info.IsDir() {
			continue
		}
		if st, is := info.Sys().(*syscall.Stat_t); s.launch.User != nil && (!is || st.Uid != s.launch.User.UID) {
			continue
		}
		return os.Rename(of(id), dir) == nil
	}
	return false
}

// withRuntimeDir creates the runtime directory for a member that needs one, and names it in an inherited
// environment. A Slurm job keeps its script there, and a model worker the files of its engines. A task from
// a login session gets it in place of the session's, which logind removes at logout with the session bus in it.
func (s *shim) withRuntimeDir(env []string) ([]string, error) {
	dir, command := protocol.RuntimeDir(s.dir, s.launch), s.launch.Spec.Command
	var own []string
	if len(command) > 2 && command[1] == "slurm" && command[2] == "_job" || len(command) > 1 && command[1] == "__worker" {
		own = append(own, program.ScratchVariable+"="+dir)
	}
	env = slices.DeleteFunc(env, func(kv string) bool {
		name, value, _ := strings.Cut(kv, "=")
		switch name {
		case "XDG_RUNTIME_DIR":
			if strings.HasPrefix(value, "/run/user/") || strings.HasSuffix(value, ".run") { // The latter is another task's.
				own = append(own, name+"="+dir)
			}
		case "DBUS_SESSION_BUS_ADDRESS":
			return strings.HasPrefix(value, "unix:path=/run/user/")
		}
		return name == "XDG_SESSION_ID" || name == program.ScratchVariable
	})
	if len(own) == 0 {
		return env, nil
	}
	err := os.MkdirAll(filepath.Dir(dir), 0o711) //nolint:gosec // Users pass through it, and cannot list it.
	if err == nil {
		_ = os.RemoveAll(dir) // If one is left from a task with the same number, Mkdir reports it.
		err = os.Mkdir(dir, 0o700)
	}
	if u := s.launch.User; err == nil && u != nil {
		err = os.Chown(dir, int(u.UID), int(u.GID))
	}
	if err != nil {
		return nil, fmt.Errorf("cannot create the task's runtime directory: %w", err)
	}
	return append(env, own...), nil
}
