package cmdenv

import (
	"testing"
	"time"

	"github.com/spf13/cobra"
)

func TestNormalizeFlags(t *testing.T) {
	for _, x := range []struct{ flag, text, want string }{
		{"priority", "HIGH", "high"}, {"resize-signal", "sigusr1", "USR1"}, {"gpus", "H100:2", "2:H100"}, {"memory", "20g", "20G"},
		{"ttl", "90min", "1h30m"}, {"ttl", "90m", "90m"}, {"ttl", "Unlimited", "none"}, {"ttl", "soon", "soon"}, {"grace", "0:02:00", "2m"},
		{"lease-ttl", "1h30m", "90m"}, {"lease-ttl", "2d", "48h"}, {"lease-ttl", "90 sec", "90s"}, {"array", "5,1,3%2", "1-5:2%2"}, {"name", "HIGH", "HIGH"},
	} {
		c := &cobra.Command{}
		got := c.Flags().String(x.flag, "", "")
		NormalizeFlags(c)
		if err := c.Flags().Set(x.flag, x.text); err != nil || *got != x.want {
			t.Errorf("--%s %s: got %q, %v, want %q", x.flag, x.text, *got, err, x.want)
		}
	}
	root, sub := &cobra.Command{}, &cobra.Command{}
	root.AddCommand(sub)
	idle, price := sub.Flags().Duration("idle", 0, ""), sub.Flags().Float64("price", 0, "")
	NormalizeFlags(root)
	if err := sub.ParseFlags([]string{"--idle", "2 days", "--price", "2,50"}); err != nil || *idle != 48*time.Hour || *price != 2.5 {
		t.Errorf("got %v and %v, %v, want 48h and 2.5", *idle, *price, err)
	}
}
