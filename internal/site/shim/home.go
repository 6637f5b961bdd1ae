package shim

import (
	"encoding/json"
	"fmt"
	"os"
	"strings"

	"github.com/gpupool/gpupool/internal/site/people"
	"github.com/gpupool/gpupool/internal/site/program"
	"github.com/gpupool/gpupool/internal/site/shim/protocol"
)

// Machines may share their users and their homes. Then a program can begin on any of them as it does here: what it needs
// for that is packed here, and the shim's command begins it there, in whatever holds it to its GPUs.

// HomeCommand makes the shim's command begin such a program; words that follow are one to run in its place, beside it.
const HomeCommand = "home"

// homeMain is that command.
func homeMain(instead []string) int {
	closeOnExec()
	var e entry
	code := exitNotExecutable
	err := json.NewDecoder(os.NewFile(3, "entry")).Decode(&e)
	if err == nil && (e.User == nil || e.User.UID == 0) { // who may write the entry may do more, but not by accident
		err = protocol.ErrNoRoot
	}
	if err == nil && e.User.Name != "" {
		var here people.Person // a number of the other machine may be that of another user here, or of another group
		if here, err = people.Resolve(e.User.User); err == nil {
			e.User.GID, e.User.Groups = here.GID, here.Groups
		}
	}
	if err == nil {
		if len(instead) > 0 {
			e.Command, e.Batch = instead, protocol.BatchSetup{}
		}
		e.Env = protocol.DedupEnv(append(e.Env, grantedGPUs()...))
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
