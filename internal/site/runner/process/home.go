package process

import (
	"cmp"
	"encoding/json"
	"errors"
	"fmt"
	"os"
	"slices"
	"strings"

	"github.com/gpupool/gpupool/internal/site/people"
	"github.com/gpupool/gpupool/internal/site/program"
	"github.com/gpupool/gpupool/internal/site/runner"
)

// Machines may share their users and their homes. Then a program can begin on any of them as it does here: what it needs
// for that is packed here, and the shim's command begins it there, in whatever holds it to its GPUs.

// HomeWord makes the shim's command begin such a program; words that follow are one to run in its place, beside it.
const HomeWord = "home"

// Pack is what a program needs to begin on another machine, for descriptor 3 of the shim's command there. It holds the
// shell that the program was typed in, and its secrets.
func (o Options) Pack(s runner.Spec) ([]byte, error) {
	u := o.UserOf(s.Tenant)
	if s.User != nil {
		var err error
		if u, err = submitter(*s.User); err != nil {
			return nil, err
		}
	}
	if u == nil {
		return nil, errors.New("the task has no user to run as: type it on the server, set process.default_user, or give an --image")
	}
	if u.UID == 0 {
		return nil, ErrNoRoot
	}
	shell, err := o.Secrets.Shell(s.Tenant, s.Shell)
	if err != nil {
		return nil, err
	}
	if shell.Upload != "" {
		return nil, errors.New("uploads are not supported with a shared home directory: leave --upload out")
	}
	values, err := o.Secrets.Env(s.Tenant, s.Secrets)
	if err != nil {
		return nil, err
	}
	e := Entry{Command: s.Command, Dir: cmp.Or(s.Dir, shell.Dir, u.Home), Dirs: o.Dirs, User: u, Umask: shell.Umask, Limits: shell.Limits, Batch: BatchSetupOf(s)}
	scratch := []string{program.ScratchVariable + "=" + program.PodScratch}
	e.Env = slices.DeleteFunc(DedupEnv(s.WithGang(slices.Concat(unbuffered, InheritedEnv(shell, u, e.Dir), s.Env, values, s.About(), scratch))), func(kv string) bool {
		return strings.HasPrefix(kv, "CUDA_VISIBLE_DEVICES=") || strings.HasPrefix(kv, "NVIDIA_VISIBLE_DEVICES=") || strings.HasPrefix(kv, program.UUIDsVariable+"=") // see granted
	})
	if len(s.Devices) == 0 {
		e.Env = append(e.Env, "CUDA_VISIBLE_DEVICES=")
	}
	return json.Marshal(e)
}

var ErrNoRoot = errors.New("root runs nothing on the machines of a cluster: submit it as another user, or give an --image")

// homeMain is that command.
func homeMain(instead []string) int {
	closeOnExec()
	var e Entry
	code := exitNotExecutable
	err := json.NewDecoder(os.NewFile(3, "entry")).Decode(&e)
	if err == nil && (e.User == nil || e.User.UID == 0) { // who may write the entry may do more, but not by accident
		err = ErrNoRoot
	}
	if err == nil && e.User.Name != "" {
		var here people.Person // a number of the other machine may be that of another user here, or of another group
		if here, err = Resolve(e.User.User); err == nil {
			e.User.GID, e.User.Groups = here.GID, here.Groups
		}
	}
	if err == nil {
		if len(instead) > 0 {
			e.Command, e.Batch = instead, BatchSetup{}
		}
		e.Env = DedupEnv(append(e.Env, grantedGPUs()...))
		code, err = e.enter(false)
	}
	fmt.Fprintln(os.Stderr, "gpupool:", err)
	return code
}

// grantedGPUs are the GPUs that this was given, by their names, where they are told so: CUDA then looks at no others, which
// have their nodes in /dev, too.
func grantedGPUs() []string {
	names := os.Getenv("NVIDIA_VISIBLE_DEVICES")
	if !strings.HasPrefix(names, "GPU-") && !strings.HasPrefix(names, "MIG-") {
		return nil
	}
	return program.DeviceEnv(strings.Split(names, ","), nil)
}
