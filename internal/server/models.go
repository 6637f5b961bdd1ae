package server

import (
	"cmp"
	"os"
	"path/filepath"
	"runtime"

	"github.com/gpupool/gpupool/internal/server/access"
	"github.com/gpupool/gpupool/internal/server/serving"
	"github.com/gpupool/gpupool/internal/site/local"
	"github.com/gpupool/gpupool/internal/site/people"
)

// newServing completes the options of a model endpoint, and creates it.
func (s *Server) newServing(o serving.Options) *serving.Serving {
	o.Machine = s.machine()
	o.Machine.URL = s.address().URL
	if len(o.Worker) > 0 {
		o.Machine.Executable = o.Worker[0]
	}
	if before := s.serving.Load(); before != nil { // The file may have been reloaded since the start.
		o.Fixed = before.Configured()
	}
	return serving.New(o)
}

func (s *Server) machine() serving.Machine {
	c := s.opts.Config
	m := serving.Machine{WorkDir: c.Process.Work, Secrets: access.Secrets(c)}
	// A locked GPU opens only for the user of the task that holds it.
	m.SwitchesUsers = runtime.GOOS == "linux" && os.Geteuid() == 0 && !c.NVIDIA.Lock
	m.DataDir, _ = filepath.Abs(c.Server.Data) // The server has opened it already.
	if c.Server.Runner != "process" {
		m.DefaultImage = c.Podman.Image
	}
	if name := cmp.Or(c.Process.Users[serving.Tenant], c.Process.DefaultUser); name != "" {
		if user, err := people.Parse(name); err == nil { // Otherwise the runner refuses to start.
			m.DefaultUser = &user
		}
	}
	return m
}

// WithWorkers prepares the runner of this machine for the model endpoint's workers.
func (s *Server) WithWorkers(r local.Runner) local.Runner {
	return serving.Runner(r, s.machine(), s.opts.Worker)
}
