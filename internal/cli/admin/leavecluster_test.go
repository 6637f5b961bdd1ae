package admin

import (
	"context"
	"errors"
	"fmt"
	"strings"
	"testing"

	"github.com/gpupool/gpupool/internal/cli/cmdenv"
)

func TestCleanupHookActsOnlyAfterAnUninstall(t *testing.T) {
	for _, c := range []struct {
		hook      string
		installed bool
		err       error
		acts      bool
		says      string
	}{
		{"", true, nil, true, "gate is removed"},
		{"true", false, nil, true, "gate is removed"},
		{"true", true, nil, false, "is installed, so nothing was changed"},
		{"true", false, errors.New("forbidden"), false, "nothing was changed: forbidden; to finish an uninstall, run gpupool service remove"},
	} {
		t.Setenv(cleanupHookVariable, c.hook)
		var out strings.Builder
		acted := false
		a := &app{Env: &cmdenv.Env{Out: &out}, Host: Host{
			IsInCluster:  func(context.Context, string) (bool, error) { return c.installed, c.err },
			LeaveCluster: func(context.Context, string) (_, _ int, _ error) { acted = true; return 0, 0, nil },
		}}
		err := a.leaveCluster(t.Context(), "")
		if said := fmt.Sprint(out.String(), err); acted != c.acts || !errors.Is(err, c.err) || !strings.Contains(said, c.says) {
			t.Errorf("%+v: acted: %t, and said %q", c, acted, said)
		}
	}
}
