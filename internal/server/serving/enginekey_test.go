package serving

import (
	"bytes"
	"log/slog"
	"os"
	"path/filepath"
	"testing"

	"github.com/gpupool/gpupool/internal/server/datadir"
	"github.com/gpupool/gpupool/internal/site/unittest"
)

func TestReplicasShareEngineKeys(t *testing.T) {
	credentials := t.TempDir()
	t.Setenv("CREDENTIALS_DIRECTORY", credentials)
	for _, name := range []string{datadir.AdminToken, datadir.InstallationFile} {
		if err := os.WriteFile(filepath.Join(credentials, name), []byte("shared"), 0o600); err != nil {
			t.Fatal(err)
		}
	}
	leader, follower := newKeyCipher(t.TempDir(), slog.Default()), newKeyCipher(t.TempDir(), slog.Default())
	if got := follower.open(leader.seal("key")); got != "key" {
		t.Errorf("after a failover the engine's key is %q, so the engine would be restarted", got)
	}
}

func TestEngineSecretIsRandomAndKept(t *testing.T) {
	dir := t.TempDir()
	secret := EngineSecret(dir, slog.Default())
	unittest.Equal(t, "after a restart", EngineSecret(dir, slog.Default()), secret)
	unittest.Equal(t, "same as another installation's", bytes.Equal(EngineSecret(t.TempDir(), slog.Default()), secret), false)
}
