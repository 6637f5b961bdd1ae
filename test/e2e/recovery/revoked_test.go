package recovery

import (
	"os"
	"path/filepath"
	"strings"
	"syscall"
	"testing"

	"github.com/gpupool/gpupool/test/harness"
)

func TestRevocationsOutliveTheJournal(t *testing.T) {
	t.Parallel()
	in, file := newConfigured(t, ""), filepath.Join(t.TempDir(), "backup.tar.gz")
	in.serve()
	secretOf := func(args ...string) string { return strings.Fields(in.MustRun(args...))[0] }
	idOf := func(token string) string { return strings.Split(token, "_")[1] }
	create := func() string { return secretOf("tokens", "create", "--role", "viewer") }
	kept, revoked, rotatedOut, guest := create(), create(), create(), secretOf("tenants", "create", "guest-of-a-test")
	in.MustRun("backup", file, "--config", in.config)
	in.MustRun("tokens", "remove", idOf(revoked))
	rotatedIn := secretOf("tokens", "rotate", idOf(rotatedOut), "--overlap", "0s")
	in.MustRun("tenants", "remove", "guest-of-a-test")
	in.StopWith(syscall.SIGTERM)
	harness.Must(t, os.Remove(filepath.Join(in.Data, "journal.db")))

	if got := in.Run("restore", file, "--config", in.config); got.Code != 0 || strings.Contains(got.Stderr, "valid again") {
		t.Errorf("the restore: %s", got)
	}
	in.serve()
	for token, valid := range map[string]bool{kept: true, rotatedIn: true, revoked: false, rotatedOut: false, guest: false} {
		if got := in.RunEnv([]string{"GPUPOOL_SERVER=http://" + in.Addr, "GPUPOOL_TOKEN=" + token}, "ps"); (got.Code == 0) != valid {
			t.Errorf("token %s: %s; want it valid: %t", token, got, valid)
		}
	}
}
