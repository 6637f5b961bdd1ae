package shim

import (
	"encoding/json"
	"io"
	"os"
	"path/filepath"
	"slices"
	"time"

	"github.com/gpupool/gpupool/internal/site/proc"
	"github.com/gpupool/gpupool/internal/site/runner/mountcheck"
	"github.com/gpupool/gpupool/internal/site/shim/protocol"
)

// mountsCommand is the shim's subcommand that podman runs as a precreate hook (oci-hooks(5)). By then the image has
// been pulled and mounted, and the OCI runtime has not yet been called.
const mountsCommand = "mounts"

// fileRefusal, in MountCheck.HooksDir, has the reason why the hook failed. podman discards a hook's standard error.
const fileRefusal = "refusal"

// installMountHook makes podman call this binary before it creates the member's container.
func (s *shim) installMountHook(check *protocol.MountCheck) error {
	hook, err := json.Marshal(map[string]any{
		"version": "1.0.0",
		"stages":  []string{"precreate"},
		"when":    map[string]any{"always": true},
		"hook": map[string]any{
			"path": proc.Path(os.Getpid(), "exe"), // An upgrade may replace the file during the pull.
			"args": append(slices.Clone(os.Args[:len(os.Args)-1]), mountsCommand, string(s.dir)),
		},
	})
	if err == nil {
		err = os.MkdirAll(check.HooksDir, 0o700)
	}
	if err != nil {
		return err
	}
	// Hooks run in the order of their names, and this one must see what the others have changed.
	return os.WriteFile(filepath.Join(check.HooksDir, "zz-gpupool-mounts.json"), hook, 0o600)
}

// runMountHook filters the OCI runtime configuration of a member's container from standard input to standard output.
func runMountHook(dir protocol.Dir) error {
	go exitWithParent()
	var l protocol.Launch
	if err := dir.Read(protocol.FileSpec, &l); err != nil {
		return err
	}
	config, err := io.ReadAll(os.Stdin)
	if err != nil || l.Container == nil || l.Container.MountCheck == nil {
		return err
	}
	check := l.Container.MountCheck
	if config, err = mountcheck.Filter(config, check.Account, check.Volumes); err != nil {
		_ = os.WriteFile(filepath.Join(check.HooksDir, fileRefusal), []byte(err.Error()), 0o600) // It is refused anyway.
		return err
	}
	_, err = os.Stdout.Write(config)
	return err
}

// exitWithParent ends the hook once podman has been stopped, so that a slow mount does not keep a cancelled task alive.
// A parent-death signal would also come when one of podman's threads exits.
func exitWithParent() {
	for parent := os.Getppid(); os.Getppid() == parent; {
		time.Sleep(200 * time.Millisecond)
	}
	os.Exit(1)
}

// mountRefusal returns why the hook refused a container, or "".
func mountRefusal(check *protocol.MountCheck) string {
	if check == nil {
		return ""
	}
	reason, _ := os.ReadFile(filepath.Join(check.HooksDir, fileRefusal))
	return string(reason)
}

// hideHookFailure drops what podman prints once the hook has refused a container. That only names the hook's command,
// and would bury the reason, which finishContainer logs.
func (s *shim) hideHookFailure(stderr io.Writer) io.Writer {
	if !s.inContainer() || s.launch.Container.MountCheck == nil {
		return stderr
	}
	return &hookFailureFilter{Writer: stderr, container: s.launch.Container}
}

type hookFailureFilter struct {
	io.Writer
	container *protocol.Container
	created   bool // the hook has passed, so no file needs to be read any more
}

func (f *hookFailureFilter) Write(b []byte) (int, error) {
	f.created = f.created || proc.ReadInt(f.container.PIDFile) != 0
	if !f.created && mountRefusal(f.container.MountCheck) != "" {
		return len(b), nil
	}
	return f.Writer.Write(b)
}
