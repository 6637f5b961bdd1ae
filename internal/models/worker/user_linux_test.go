package worker

import (
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/gpupool/gpupool/internal/core/work"
	"github.com/gpupool/gpupool/internal/models/phase"
	"github.com/gpupool/gpupool/internal/models/worker/protocol"
	"github.com/gpupool/gpupool/internal/site/hosttest"
	"github.com/gpupool/gpupool/internal/site/people"
)

// shellEngine runs a script and exits, so that the script's last line ends Status.Why.
func shellEngine(model, script string) protocol.Engine {
	return protocol.Engine{ReplicaName: model, Kind: "command", APIKey: "k", State: phase.Awake, Command: []string{"/bin/sh", "-c", script}}
}

func (h *harness) wantFailure(model, why string) {
	h.t.Helper()
	if got := h.await(model, failed).Failure; !strings.Contains(got, why) {
		h.t.Errorf("%s: got %q, want %q", model, got, why)
	}
}

func TestEngineGetsOnlyItsOwnSecrets(t *testing.T) {
	h := newHarness(t, Options{})
	h.eventually("the first report", func() bool { return h.report().PublicKey != nil })
	const script = `echo "<$A$B>"`
	with, missing := shellEngine("with", script), shellEngine("missing", script)
	with.Secrets, missing.Secrets = []string{"A", "B"}, []string{"A"}
	with.SealedSecrets = protocol.Seal(h.report().PublicKey, []string{"A=$PORT", "B=b"})
	h.want(with, missing, shellEngine("without", script))
	h.wantFailure("with", "<$PORTb>")
	h.wantFailure("without", "<>")
	h.wantFailure("missing", "is not set")
}

func TestWorkerUsesOnlyTheRightsOfAnEnginesUser(t *testing.T) {
	hosttest.RequireRoot(t, "run engines as other users")
	private := t.TempDir()
	weights := filepath.Join(private, "model.gguf")
	if err := os.WriteFile(weights, make([]byte, 1<<20), 0o755); err != nil {
		t.Fatal(err)
	}
	user := &people.Account{User: work.User{UID: 54321, GID: 54322, Groups: []uint32{54323}}, Home: filepath.Join(private, "home")}
	const identify = `touch file && echo $(id -u) $(id -G) $(grep NoNewPrivs /proc/self/status) $HOME >&2; exit 1`
	identity := "54321 54322 54323 NoNewPrivs: 1 " + user.Home
	e, hidden := shellEngine("m", identify), shellEngine("hidden", "")
	e.StopCommand = e.Command
	hidden.Command = []string{weights, weights}
	_, asRoot := readAhead(t.Context(), hidden, 1)
	e.RunAs, hidden.RunAs = user, user
	if _, asUser := readAhead(t.Context(), hidden, 1); asRoot != 1 || asUser != 0 {
		t.Errorf("found %d MiB of root's weights for root, and %d MiB for another user", asRoot, asUser)
	}
	h := newHarness(t, Options{})
	h.want(e, hidden)
	h.wantFailure("m", identity)
	h.wantFailure("hidden", weights+": the program cannot be run: permission denied")
	if !strings.Contains(h.logged(), "the stop command failed: exit status 1: "+identity) {
		t.Error("the stop command did not run as the engine's user")
	}
}
