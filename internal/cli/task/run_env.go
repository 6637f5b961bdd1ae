package task

import (
	"fmt"
	"io"

	"github.com/spf13/cobra"

	"github.com/gpupool/gpupool/client/apitype"
	"github.com/gpupool/gpupool/internal/cli/base"
	"github.com/gpupool/gpupool/internal/input"
)

// envFlags are the flags of run about what a task finds in its environment.
type envFlags struct {
	files   []string
	secrets []string
}

func (e *envFlags) register(c *cobra.Command) {
	c.Flags().StringArrayVar(&e.files, "env-file", nil, "read KEY=VALUE lines from a file, without variable expansion; they are stored with the task, so use --secret for passwords")
	c.Flags().StringArrayVar(&e.secrets, "secret", nil, "set a variable from a secret (see gpupool secrets): VARIABLE=NAME, or NAME")
}

// read puts files before the flags --env, which win over them.
func (e *envFlags) read(spec *apitype.TaskSpec, warnings io.Writer) error {
	spec.Secrets = append(spec.Secrets, e.secrets...)
	var env []string
	for _, f := range e.files {
		lines, err := readEnvFile(f, warnings)
		if err != nil {
			return err
		}
		env = append(env, lines...)
	}
	spec.Env = append(env, spec.Env...)
	return nil
}

func readEnvFile(path string, warnings io.Writer) ([]string, error) {
	path, err := base.ExpandHome(path)
	if err != nil {
		return nil, err
	}
	b, err := input.ReadFile(path)
	if err != nil {
		return nil, base.Usagef("cannot read the environment file: %w", err)
	}
	env, doubts, err := input.Env(path, b)
	for _, doubt := range doubts {
		fmt.Fprintf(warnings, "gpupool: warning: %s\n", doubt)
	}
	return env, base.Usage(err)
}
