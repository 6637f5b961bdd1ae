package task

import (
	"strings"

	"github.com/spf13/cobra"

	"github.com/gpupool/gpupool/client/apitype"
	"github.com/gpupool/gpupool/internal/cli/base"
	"github.com/gpupool/gpupool/internal/core/work"
)

// containerFlags are the flags of run about containers that are more than a field.
type containerFlags struct{ volumes []string }

func (x *containerFlags) register(c *cobra.Command, spec *apitype.TaskSpec) {
	f := c.Flags()
	f.StringVar(&spec.Image, "image", "", "run in a container of this image")
	f.StringArrayVarP(&x.volumes, "volume", "v", nil, "mount a directory in the container: SOURCE[:TARGET][:ro]")
	f.StringVar(&spec.Network, "network", "", "container network: none, bridge or host (default: set by the server)")
	_ = c.RegisterFlagCompletionFunc("network", cobra.FixedCompletions(work.Networks(), cobra.ShellCompDirectiveNoFileComp))
}

// read joins volumes to those of the task file.
func (x *containerFlags) read(spec *apitype.TaskSpec) error {
	for _, text := range x.volumes {
		if source, _, _ := strings.Cut(text, ":"); strings.HasPrefix(source, ".") || strings.HasPrefix(source, "~") {
			abs, err := base.AbsolutePath(source)
			if err != nil {
				return err
			}
			text = abs + text[len(source):]
		}
		v, err := work.ParseVolume(text)
		if err != nil {
			return base.Usagef("%s", err)
		}
		spec.Volumes = append(spec.Volumes, apitype.Volume(v))
	}
	return nil
}

// taskContainer shows the container of a task.
func taskContainer(line func(name, value string), t apitype.Task) {
	line("image", t.Image)
	for _, v := range t.Volumes {
		line("volume", work.Volume(v).String())
	}
	line("network", t.Network)
}
