package worker

import (
	"cmp"
	"context"
	"encoding/json"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strings"

	"github.com/gpupool/gpupool/internal/models/engine"
	"github.com/gpupool/gpupool/internal/models/prepare"
	"github.com/gpupool/gpupool/internal/site/program"
)

// FetchCommand is the first argument with which gpupool runs Fetch.
const FetchCommand = "__fetch"

// Self returns the command that runs this program with other arguments.
func Self(args ...string) []string {
	exe, _ := os.Executable() // The command's failure reports it.
	if dir, name := filepath.Split(exe); name == "ld.so" {
		// In a container, gpupool has its own loader and C library (serving.MountProgram). The option replaces
		// LD_LIBRARY_PATH, which may be the only way to the GPU driver.
		libraries := strings.TrimSuffix(dir+"lib:"+os.Getenv("LD_LIBRARY_PATH"), ":")
		return append([]string{exe, "--library-path", libraries, os.Args[0]}, args...)
	}
	return append([]string{exe}, args...)
}

// withFetch returns an engine's arguments, behind Fetch if this node may lack its files.
func withFetch(c engine.Command) []string {
	if program.Getenv(c.Env, prepare.JobVariable) == "" {
		return c.Args
	}
	return slices.Concat(Self(FetchCommand), c.Args)
}

// Fetch downloads what this node lacks of a model, and then replaces this process with its engine.
func Fetch(args []string) int {
	var job prepare.Job
	err := cmp.Or(json.Unmarshal([]byte(os.Getenv(prepare.JobVariable)), &job), os.Setenv(launchVariable, "{}"))
	if err == nil {
		_, err = job.Run(context.Background())
	}
	if err != nil {
		fmt.Fprintln(os.Stderr, "Error: cannot download the missing files of the model:", err)
		return 2
	}
	return Launch(args)
}
