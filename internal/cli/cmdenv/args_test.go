package cmdenv

import (
	"slices"
	"testing"

	"github.com/spf13/cobra"
)

func TestCheckArgs(t *testing.T) {
	for use, want := range map[string][]int{
		"ps":                                 {0},
		"fetch TASK [DIR]":                   {1, 2},
		"wait TASK...":                       {1, 2, 3},
		"cancel [TASK...]":                   {0, 1, 2, 3},
		"forward TASK [LOCAL:]PORT":          {2},
		"release LEASE --epoch N":            {1},
		"exec [flags] TASK COMMAND [ARG...]": {2, 3},
	} {
		var got []int
		for n := range 4 {
			if CheckArgs(&cobra.Command{Use: use}, make([]string, n)) == nil {
				got = append(got, n)
			}
		}
		if !slices.Equal(got, want) {
			t.Errorf("%q accepts %v arguments, want %v", use, got, want)
		}
	}
}
