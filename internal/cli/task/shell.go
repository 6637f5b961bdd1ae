package task

import (
	"context"
	"fmt"
	"os"
	"strings"
	"syscall"

	"github.com/gpupool/gpupool/client"
	"github.com/gpupool/gpupool/client/apitype"
	"github.com/gpupool/gpupool/internal/slurm/commands"
)

// LocalShell says what a command was typed in, so that it runs as if gpupool were not there. A
// server elsewhere has other folders, and no business with this environment.
func LocalShell(api *client.Client) *apitype.Shell {
	if !api.Here() {
		return nil
	}
	return currentShell()
}

// typedOnHomeHost is typedHere for a host that shares the server's users and home directories.
func typedOnHomeHost(ctx context.Context, api *client.Client) *apitype.Shell {
	if self, _ := api.Whoami(ctx); !self.SharedHome { // If the server cannot be reached, the submission says so.
		return nil
	}
	here, _ := os.Hostname()
	for host, err := range api.Hosts(ctx) {
		if err == nil && strings.EqualFold(host.Name, here) { // A kubelet names its node in lower case.
			return currentShell()
		}
	}
	return nil
}

func currentShell() *apitype.Shell {
	dir, err := os.Getwd()
	if err != nil {
		dir = "" // it was removed: the task gets one of its own
	}
	mask := syscall.Umask(0o077) // there is no other way to ask
	syscall.Umask(mask)
	return &apitype.Shell{Dir: dir, Environ: []byte(strings.Join(commands.OutsideJob(os.Environ()), "\x00")), Umask: fmt.Sprintf("%03o", mask)}
}
