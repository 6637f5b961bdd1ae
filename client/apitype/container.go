package apitype

import "github.com/gpupool/gpupool/internal/core/work"

// Volume is a directory or file of the host that is mounted in a container.
type Volume struct {
	Source   string `json:"source" format:"path" maxLength:"4096" doc:"Absolute path on the host" example:"/data/sets"`
	Target   string `json:"target,omitempty" format:"path" maxLength:"4096" doc:"Absolute path in the container; default: the same as on the host" example:"/data"`
	ReadOnly bool   `json:"read_only,omitempty"`
}

// parseContainer converts and validates the task's container options.
func (s TaskSpec) parseContainer() (work.Container, error) {
	out := work.Container{Image: s.Image, Network: s.Network}
	for _, v := range s.Volumes {
		if v.Target == "" {
			v.Target = v.Source
		}
		out.Volumes = append(out.Volumes, work.Volume(v))
	}
	return out, out.Validate()
}
