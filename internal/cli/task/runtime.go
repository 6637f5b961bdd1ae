package task

import (
	"errors"

	"github.com/spf13/cobra"
	"github.com/spf13/pflag"

	"github.com/gpupool/gpupool/internal/cli/base"
	"github.com/gpupool/gpupool/internal/core/work"
	"github.com/gpupool/gpupool/internal/lazyregexp"
)

// runTime reads how long a task may run, also as people write it for Slurm.
type runTime struct {
	pflag.Value
	none string // what stands for no end
}

func runTimeFlag(c *cobra.Command, none string) {
	f := c.Flags().Lookup("max-runtime")
	f.Value = runTime{f.Value, none}
}

var (
	slurmMinutes = lazyregexp.New(`^\d{1,9}$`)
	slurmTime    = lazyregexp.New(`^(?:(\d{1,3})-)?(\d{1,4})(?::(\d\d))?(?::(\d\d))?$`)
)

// Set implements pflag.Value.
func (f runTime) Set(text string) error {
	if text == "" || base.IsUnlimited(text) {
		return f.Value.Set(f.none)
	}
	if slurmMinutes().MatchString(text) {
		text += "m"
	} else if x := slurmTime().FindStringSubmatch(text); len(x) == 5 && (x[1] != "" || x[4] != "") {
		text = ""
		for i, unit := range []string{"d", "h", "m", "s"} {
			if x[i+1] != "" {
				text += x[i+1] + unit
			}
		}
	}
	d, err := work.ParseDuration(text)
	if err != nil || d <= 0 {
		return errors.New("expected a duration such as 4h, 1h30m or 2d; Slurm's 90 (minutes), 4:00:00 or 1-12:00:00; or none")
	}
	return f.Value.Set(work.FormatDuration(d))
}
