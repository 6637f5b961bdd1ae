package access

import (
	"testing"

	"github.com/spf13/cobra"
)

func TestOrNone(t *testing.T) {
	for text, want := range map[string]float64{"4": 4, "0.5": 0.5, "0": 0, "none": 0, "unlimited": 0, "None": 0, "many": -1,
		"1/7": 1.0 / 7, "3/2": 1.5, "1/0": -1, "1/": -1, "-1/7": -1} {
		var got float64
		c := &cobra.Command{}
		c.Flags().Float64Var(&got, "limit", 0, "")
		f := c.Flags().Lookup("limit")
		f.Value = (limitOrNone{f.Value, func() {}})
		if c.Flags().Set("limit", text) != nil {
			got = -1
		}
		if got != want {
			t.Errorf("%q is %v, want %v", text, got, want)
		}
	}
}
