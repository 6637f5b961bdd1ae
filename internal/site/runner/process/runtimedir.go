package process

import (
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strings"

	"github.com/gpupool/gpupool/internal/site/program"
)

// RuntimeDir is a private directory that is removed when the member ends, however it ends.
func RuntimeDir(f Dir, l Launch) string {
	if l.User != nil { // Another user cannot pass through the server's directories.
		return l.Work + ".run"
	}
	return f.Path("task.run")
}

// withRuntimeDir creates the runtime directory for a member that needs one, and names it in an inherited
// environment. A Slurm job keeps its script there. A task from a login session gets it in place of the
// session's, which logind removes at logout with the session bus in it.
func (s *shim) withRuntimeDir(env []string) ([]string, error) {
	dir, command := RuntimeDir(s.dir, s.launch), s.launch.Spec.Command
	var own []string
	if len(command) > 2 && command[1] == "slurm" && command[2] == "_job" {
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
