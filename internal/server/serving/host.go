package serving

import (
	"cmp"
	"os"

	"github.com/gpupool/gpupool/client/apitype"
	"github.com/gpupool/gpupool/internal/core/work"
	"github.com/gpupool/gpupool/internal/models/endpoint"
	"github.com/gpupool/gpupool/internal/models/engine"
	"github.com/gpupool/gpupool/internal/models/hub"
)

// Where describes the host and the user on which the engines would run, if the caller added a model to a pool.
func (s *Serving) Where(pool string, caller *work.User) apitype.ModelHost {
	class := endpoint.Class{Pool: cmp.Or(pool, s.Pool), Request: work.Request{GPUs: 1}}
	h := apitype.ModelHost{URL: s.Machine.URL, UID: os.Geteuid(), GPUMiB: largest(s.devices(class)).sliceMiB}
	if !s.canRead(class) {
		return h
	}
	user, _ := s.Machine.resolveUser("", caller) // It fails only for a name.
	user = s.Machine.userOf(user)
	if user != nil {
		h.UID = int(user.UID)
	}
	h.Hostname, _ = os.Hostname() // Without one, the caller takes this for another machine.
	h.Programs, h.Env = engine.Installed(), hub.Inherited(os.Environ())
	return h
}
