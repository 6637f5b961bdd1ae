package serving

import (
	"cmp"
	"os"

	"github.com/gpupool/gpupool/client/apitype"
	"github.com/gpupool/gpupool/internal/core/work"
	"github.com/gpupool/gpupool/internal/models/engine"
	"github.com/gpupool/gpupool/internal/models/hub"
	"github.com/gpupool/gpupool/internal/models/resolve"
)

// EngineHost describes the host and the user on which the engines would run, if the caller added a model to a pool.
func (s *Serving) EngineHost(pool string, caller *work.User) apitype.ModelHost {
	class := resolve.Class{Pool: cmp.Or(pool, s.DefaultPool), Request: work.Request{GPUs: 1}}
	h := apitype.ModelHost{Pods: s.Remote, URL: s.Machine.URL, UID: os.Geteuid(), GPUMiB: resolve.Largest(s.server.Devices(class)).SliceMiB}
	h.Autoscaled = s.isAutoscaled()
	if !s.server.SeesFilesOf(class.Image) {
		return h
	}
	user, _ := s.Machine.resolveUser("", caller) // It cannot fail with an empty name.
	user = s.Machine.userOf(user)
	if user != nil {
		h.UID = int(user.UID)
	}
	h.TakesSourcePath = true
	h.Hostname, _ = os.Hostname() // On error, the client assumes that the server is on another machine.
	h.Programs, h.Env = engine.Installed(), hub.Inherited(os.Environ())
	return h
}
