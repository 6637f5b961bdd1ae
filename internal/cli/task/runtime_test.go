package task

import (
	"testing"

	"github.com/spf13/cobra"
)

// --max-runtime accepts both gpupool's and Slurm's formats.
func TestRunTime(t *testing.T) {
	for text, want := range map[string]string{
		"4h": "4h", "1h30m": "1h30m", "2d": "48h", "90": "1h30m", "4:00:00": "4h", "04:30:15": "4h30m15s", "1-00:00:00": "24h", "1-12": "36h", "1-2:30": "26h30m",
		"none": "none", "UNLIMITED": "none", "0": "none", "infinite": "none", "": "none",
		"4:30": "?", "-1h": "?", "soon": "?", "1-": "?", "99999999999999999999": "?", "00": "?", "1-1-1": "?",
	} {
		var got string
		c := &cobra.Command{}
		c.Flags().StringVar(&got, "max-runtime", "", "")
		wrapTimeLimitFlag(c, true /* changes */)
		if c.Flags().Set("max-runtime", text) != nil {
			got = "?"
		}
		if got != want {
			t.Errorf("%q is %q, want %q", text, got, want)
		}
	}
}
