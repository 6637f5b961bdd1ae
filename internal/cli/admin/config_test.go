package admin

import (
	"context"
	"os"
	"path/filepath"
	"testing"

	"github.com/gpupool/gpupool/internal/cli/cmdenv"
	"github.com/gpupool/gpupool/internal/server/config"
	"github.com/gpupool/gpupool/internal/site/unittest"
)

func TestConfigChecksTheDataDirectoryOfServe(t *testing.T) {
	t.Setenv("GPUPOOL_DATA", "/variable")
	for _, c := range []struct{ flag, file, want string }{
		{"", "{}", "/variable"},
		{"", "server: {data: /file}", "/file"},
		{"/flag", "server: {data: /file}", "/flag"},
	} {
		path := filepath.Join(t.TempDir(), "config.yaml")
		unittest.Equal(t, "writing", os.WriteFile(path, []byte(c.file), 0o600), nil)
		var got string
		a := &app{Env: &cmdenv.Env{Flags: cmdenv.GlobalFlags{Data: c.flag}}, Host: Host{
			CheckConfig: func(_ context.Context, cfg config.Config) error { got = cfg.Server.Data; return nil },
		}}
		_, err := a.checkConfig(t.Context(), path)
		unittest.Equal(t, "the error", err, nil)
		unittest.Equal(t, "the data directory", got, c.want)
	}
}
