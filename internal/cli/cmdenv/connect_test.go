package cmdenv

import (
	"path/filepath"
	"testing"

	"github.com/gpupool/gpupool/internal/cli/login"
	"github.com/gpupool/gpupool/internal/server/datadir"
	"github.com/gpupool/gpupool/internal/site/unittest"
)

// TestNoHome: cron and services have next to no environment.
func TestNoHome(t *testing.T) {
	for _, name := range []string{"HOME", "XDG_DATA_HOME", "GPUPOOL_DATA"} {
		t.Setenv(name, "")
	}
	if dir, err := DataDir(""); err != nil || !filepath.IsAbs(dir) {
		t.Errorf("the data directory is %q, %v", dir, err)
	}
}

func TestOnlyALiveSystemServerBeatsALogin(t *testing.T) {
	home := t.TempDir()
	socket := filepath.Join(home, "system.sock")
	for _, name := range []string{"XDG_DATA_HOME", "XDG_CONFIG_HOME", "GPUPOOL_DATA", "GPUPOOL_SERVER", "GPUPOOL_TOKEN", "GPUPOOL_CERT"} {
		t.Setenv(name, "")
	}
	t.Setenv("HOME", home)
	t.Setenv(datadir.TestSystemSocket, socket)
	usesSocket := func() bool {
		t.Helper()
		api, err := new(Env).Connect()
		if err != nil {
			t.Fatal(err)
		}
		return api.Here()
	}
	listen := func() func() error {
		t.Helper()
		l, err := datadir.Listen(t.Context(), socket, 0o600)
		if err != nil {
			t.Fatal(err)
		}
		return l.Close
	}

	_ = listen()()
	unittest.Equal(t, "without a login, a dead socket is used, since its server may be restarting", usesSocket(), true)
	err := login.DefaultFile().Update(func(all *login.Logins) error {
		all.Current = "https://gpus.example.com"
		all.Servers[all.Current] = login.Login{Token: "token"}
		return nil
	})
	if err != nil {
		t.Fatal(err)
	}
	unittest.Equal(t, "with a login, a dead socket is used", usesSocket(), false)
	stop := listen()
	unittest.Equal(t, "with a login, a live socket is used", usesSocket(), true)
	_ = stop()
}
