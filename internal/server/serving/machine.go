package serving

import (
	"cmp"
	"context"
	"errors"
	"os"
	"path/filepath"
	"slices"
	"strconv"
	"strings"

	"github.com/gpupool/gpupool/internal/core/work"
	"github.com/gpupool/gpupool/internal/models/catalog"
	"github.com/gpupool/gpupool/internal/models/engine"
	"github.com/gpupool/gpupool/internal/models/hub"
	"github.com/gpupool/gpupool/internal/models/inspect"
	"github.com/gpupool/gpupool/internal/models/modelfile"
	"github.com/gpupool/gpupool/internal/models/resolve"
	"github.com/gpupool/gpupool/internal/secrets"
	"github.com/gpupool/gpupool/internal/site/people"
	"github.com/gpupool/gpupool/internal/site/runner/podman"
)

// Machine is the configuration of the host on which inference engines run. Engines are started by a worker, which is a
// task that holds GPUs for them.
type Machine struct {
	DefaultUser     *people.Account // for workers and engines; nil is the server's own user
	DefaultImage    string          // for tasks without an image
	Secrets         secrets.Store
	ImagesUseDocker bool // podman is missing, so a model's image is run by Docker
	SwitchesUsers   bool // a worker outside a container may be root, and run each engine as its own user

	// WorkDir holds the home directories that gpupool creates for engines that run as other users. DataDir holds the
	// one for the server's own user.
	WorkDir, DataDir string

	Executable string // gpupool's own; see inspect.Request.Run
	URL        string // at which the server listens
}

// userOf returns the user that an engine runs as, or nil for the server's own.
func (m Machine) userOf(u *work.User) *work.User {
	if u == nil && m.DefaultUser != nil {
		u = &m.DefaultUser.User
	}
	if u != nil && int(u.UID) == os.Geteuid() {
		return nil
	}
	return u
}

// home returns the home directory of a user's engines, in which they cache downloads and compiled kernels.
// The directory outlives workers. gpupool manages one if the user has no home, or the engine runs in a container.
func (m Machine) home(u *work.User, inContainer bool) (dir string, managed bool) {
	u = m.userOf(u)
	if u == nil {
		if own := os.Getenv("HOME"); own != "" && !inContainer {
			return own, false
		}
		return filepath.Join(m.DataDir, "models", "home"), true
	}
	if p, err := people.ByID(u.UID); err == nil && !inContainer && p.OwnsHome() {
		return p.Home, false
	}
	return m.managedHome(u), true
}

func (m Machine) managedHome(u *work.User) string {
	return filepath.Join(m.WorkDir, "models", strconv.FormatUint(uint64(u.UID), 10))
}

// accountOf implements resolve.Server.AccountOf.
func (m Machine) accountOf(u *work.User) *people.Account {
	if u = m.userOf(u); u == nil {
		return nil
	}
	return &people.Account{User: *u, Home: m.managedHome(u)}
}

// resolveUser decides the Unix user of a model's engines; nil means the default user. caller is nil for a request with
// a token. A model added by root does not run as root unless it asks to, because admins routinely use sudo to reach the
// server.
func (m Machine) resolveUser(name string, caller *work.User) (*work.User, error) {
	if name == "" {
		if caller != nil && caller.UID == 0 {
			caller = nil
		}
		return caller, nil
	}
	p, err := people.Parse(name)
	if err != nil || p.Name == "" {
		return nil, work.Invalidf(
			"user %q is not known to the server's machine: expected the name of one of its users", name)
	}
	defaultUID := uint32(os.Geteuid())
	if m.DefaultUser != nil {
		defaultUID = m.DefaultUser.UID
	}
	switch {
	case p.UID == defaultUID:
		return nil, nil // the default
	case os.Geteuid() != 0:
		return nil, work.Invalidf("only a server that runs as root can run an engine as user %s: leave out --user", name)
	case caller != nil && caller.UID == p.UID:
		return caller, nil
	case caller != nil && caller.UID == 0:
		return &p.User, nil
	}
	return nil, work.Forbiddenf(
		"only %s or root, on the server's machine and without a token, may choose what runs as user %s", name, name)
}

// runsAs names the Unix user of a model's engines.
func (s *Serving) runsAs(def catalog.Model) string {
	u := def.User
	if u == nil && s.Machine.DefaultUser != nil {
		u = &s.Machine.DefaultUser.User
	}
	inContainer := s.Remote || cmp.Or(def.Image, s.Machine.DefaultImage) != "" && !s.Machine.ImagesUseDocker
	podWithOwnImage := s.Remote && def.Image != ""
	switch {
	case !def.HasEngines():
		return ""
	case inContainer && (u == nil || u.UID == 0 || podWithOwnImage):
		return "the user of its image"
	case u != nil:
		return cmp.Or(u.Name, "UID "+strconv.FormatUint(uint64(u.UID), 10))
	}
	return s.ownUser
}

func ownUser() string {
	own, _ := people.ByID(uint32(os.Geteuid()))
	return cmp.Or(own.Name, "UID "+strconv.Itoa(os.Geteuid()))
}

// secretEnv reads secrets, as VARIABLE=VALUE.
func (m Machine) secretEnv(names []string) ([]string, error) {
	for _, secret := range names {
		if _, name := work.SplitSecret(secret); !m.Secrets.Has(WorkerTenant, name) {
			return nil, work.Invalidf("the secret %s is not set: gpupool secrets set %s --tenant %s",
				name, name, WorkerTenant)
		}
	}
	return m.Secrets.Env(WorkerTenant, names)
}

// checkStart refuses a model whose engine could not start.
func (rs *resolver) checkStart(ctx context.Context, d *resolve.Model) error {
	_, err := rs.readSecrets(d.Secrets)
	if err == nil && d.Base == "" { // A LoRA adapter (Base is set) has no command to check.
		err = cmp.Or(checkCommand(d), rs.checkVolumes(d), rs.Programs.ValidateContainer(containerOf(d.Scheduling.Workers)), rs.checkPaths(ctx, d))
	}
	if err != nil {
		return resolve.Invalid(d.Name, err)
	}
	return nil
}

// checkVolumes refuses a volume that the engine's user cannot reach. The runner would refuse it at each start.
func (rs *resolver) checkVolumes(d *resolve.Model) error {
	account := rs.Machine.userOf(d.Scheduling.Workers.User)
	if rs.Remote || account == nil {
		return nil
	}
	return podman.CheckReachable(*account, []string{"/"}, d.Scheduling.Workers.Volumes)
}

func checkCommand(d *resolve.Model) error {
	if port := d.EngineKind.FixedPort(d.Launching.Command); port != "" {
		return errors.New("its engine must listen on the port that gpupool assigns: replace --port " + port + " with --port '$PORT', in single quotes")
	}
	if last := d.Launching.Command[len(d.Launching.Command)-1]; last == "--port" { // The user's shell has expanded an unset $PORT.
		return errors.New("--port has no value: write --port '$PORT', in single quotes")
	}
	return nil
}

// checkPaths checks that the engine's user can run its program and read its inputs.
func (rs *resolver) checkPaths(ctx context.Context, d *resolve.Model) error {
	if rs.Remote || d.Unprepared || !rs.server.SeesFilesOf(d.Scheduling.Workers.Image) { // A node may have programs that this machine lacks.
		return nil
	}
	paths, err := inputFiles(d)
	if err != nil {
		return err
	}
	paths = slices.DeleteFunc(paths, func(path string) bool {
		return hub.SameSnapshot(path, d.Launching.Download.Path) && modelfile.IsIncomplete(path) // Its next start downloads it again.
	})
	if !d.Scheduling.Workers.AnyUser { // The worker runs as that user too.
		paths = append(paths, rs.Machine.Executable)
	}
	q := inspect.Request{User: rs.Machine.userOf(d.Stored.User), Dir: d.Launching.Dir, Env: d.Launching.Env, Program: d.Launching.Command[0], Paths: append(paths, d.Launching.Dir)}
	driver, _ := os.ReadFile(os.Getenv("GPUPOOL_NVIDIA_ROOT") + "/proc/driver/nvidia/version") //nolint:gosec // It is absent with fake GPUs.
	q.Engine, q.Command, q.Driver = d.Engine, d.Launching.Command, string(driver)
	q.Env = rs.engineEnv(d.Stored) // Docker's client finds its context in the home directory.
	if c := engine.FindContainer(d.Launching.Command); c != nil && c.Image != "" {
		q.Program = c.Client(d.EngineKind)[0]
		rs.Machine.noteContainers()
	}
	if call, _ := engine.ScriptCall(d.Launching.Command); call != "" {
		q.Program, q.Paths = d.Launching.Command[2], append(q.Paths, rs.Machine.Executable)
	}
	_, err = q.Run(ctx, rs.Machine.Executable)
	return err
}

// inputFiles lists the files that a command names. Other paths may be outputs, or belong to a container.
func inputFiles(d *resolve.Model) (paths []string, _ error) {
	if engine.IsScriptOrContainer(d.Launching.Command) {
		return nil, nil
	}
	for _, word := range d.Launching.Command[1:] {
		if option, value, joined := strings.Cut(word, "="); joined && strings.HasPrefix(option, "-") {
			word = value
		}
		// A bare name may be that of a file in a remote repository, as with --hf-file.
		isPath := filepath.IsAbs(word) || strings.HasPrefix(word, ".") || filepath.Ext(word) == ".py"
		switch {
		case !engine.IsInputFile(word) || !isPath:
			continue
		case !filepath.IsAbs(word) && d.Launching.Dir == "":
			return nil, errors.New("the file " + word + " was not found: give its absolute path, or --dir")
		case !filepath.IsAbs(word):
			word = filepath.Join(d.Launching.Dir, word)
		}
		paths = append(paths, word)
	}
	return paths, nil
}

// engineEnv is the part of an engine's environment that says where its Hugging Face cache is.
func (o *Options) engineEnv(def catalog.Model) []string {
	home, _ := o.Machine.home(def.User, false /* inContainer */)
	return slices.Concat([]string{"HOME=" + home}, hub.Inherited(os.Environ()), def.Env)
}
