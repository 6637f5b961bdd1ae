package serving

import (
	"github.com/gpupool/gpupool/client/apitype"
	"github.com/gpupool/gpupool/internal/models/engine"
)

// StartsContainer reports whether a model's engines are started through a container client on the server's machine.
// That takes rights which are as good as root's.
func (s *Serving) StartsContainer(spec apitype.ModelSpec) bool {
	return !s.Remote && (engine.FindContainer(spec.Command) != nil || spec.Image != "" && s.Machine.ImagesUseDocker)
}
