//go:build linux

package process_test

import (
	"bytes"
	"encoding/json"
	"os"
	"os/exec"
	"strings"
	"testing"

	"github.com/gpupool/gpupool/internal/core/work"
	"github.com/gpupool/gpupool/internal/secrets"
	"github.com/gpupool/gpupool/internal/site/hosttest"
	"github.com/gpupool/gpupool/internal/site/people"
	"github.com/gpupool/gpupool/internal/site/runner"
	"github.com/gpupool/gpupool/internal/site/runner/process"
	"github.com/gpupool/gpupool/internal/site/shim"
)

// On a node with shared home directories, a task runs with its submitter's user, directory and environment, the
// node's GPUs and no extra privileges. It never runs as root or as a different user.
func TestHome(t *testing.T) {
	hosttest.RequireRoot(t, "become another user")
	hosttest.RequirePrograms(t, "chroot")
	nobody, err := people.Parse("nobody")
	if err != nil {
		t.Fatal(err)
	}
	nobody.Groups = []uint32{nobody.GID, 4001} // the groups on the submitting machine
	o := process.Options{Secrets: secrets.Store{Dir: t.TempDir()}}
	mask := 0o027
	shell, err := o.Secrets.SaveShell("a", "", secrets.Shell{Dir: "/usr", Environ: []byte("PATH=/usr/bin:/bin\x00MINE=ä\xff\x00CUDA_VISIBLE_DEVICES=7"), Umask: &mask})
	if err != nil {
		t.Fatal(err)
	}
	spec := runner.Spec{ID: runner.ID{Task: 3, Epoch: 1}, Tenant: "a", User: &nobody.User, ShellEnvName: shell, Devices: []string{"node/0"}, Command: []string{"sh", "-c", `
		id -u; id -G; pwd; umask; echo "$MINE $CUDA_VISIBLE_DEVICES $GPUPOOL_TASK"; grep -E '^(Cap(Prm|Eff|Inh|Amb)|NoNewPrivs)' /proc/self/status | tr -s '\t\n' ' '`}}
	begin := func(packed []byte, instead ...string) string {
		t.Helper()
		exe, err := os.Executable()
		if err != nil {
			t.Fatal(err)
		}
		r, w, err := os.Pipe()
		if err != nil {
			t.Fatal(err)
		}
		defer r.Close()
		cmd := exec.CommandContext(testContext(t), "chroot", append([]string{"/", exe, "__shim", shim.HomeCommand}, instead...)...)
		cmd.Env, cmd.ExtraFiles = []string{"NVIDIA_VISIBLE_DEVICES=GPU-of-the-node", "PATH=/"}, []*os.File{r}
		var printed bytes.Buffer
		cmd.Stdout, cmd.Stderr = &printed, &printed
		if err := cmd.Start(); err != nil {
			t.Fatal(err)
		}
		if _, err := w.Write(packed); err != nil {
			t.Error(err)
		}
		w.Close()  //nolint:errcheck // written
		cmd.Wait() //nolint:errcheck // the output is checked
		return printed.String()
	}
	packed, err := o.EncodeSharedHomeEntry(spec)
	if err != nil {
		t.Fatal(err)
	}
	const none = "0000000000000000 "
	want := "65534\n65534\n/usr\n0027\nä\xff GPU-of-the-node 3\nCapInh: " + none + "CapPrm: " + none + "CapEff: " + none + "CapAmb: " + none + "NoNewPrivs: 1 "
	if printed := begin(packed); printed != want {
		t.Errorf("it printed\n%s\nwanted\n%s", printed, want)
	}
	if printed := begin(packed, "id", "-u"); printed != "65534\n" {
		t.Errorf("the exec command printed %q", printed)
	}
	if printed := begin(packed, "no-such-program"); !strings.Contains(printed, "no-such-program: not found in PATH /usr/bin:/bin") {
		t.Errorf("a program that is missing printed %q", printed)
	}

	spec.Devices = nil
	if packed, err = o.EncodeSharedHomeEntry(spec); err != nil {
		t.Fatal(err)
	}
	var e map[string]any
	if err := json.Unmarshal(packed, &e); err != nil {
		t.Fatal(err)
	}
	user := e["user"].(map[string]any)
	for name, uid := range map[string]int{"root": 0, "someone": 65534} {
		user["name"], user["uid"] = name, uid
		b, err := json.Marshal(e)
		if err != nil {
			t.Fatal(err)
		}
		if printed := begin(b, "id"); strings.Contains(printed, "uid=") || !strings.HasPrefix(printed, "gpupool: ") {
			t.Errorf("as %s it printed %q", name, printed)
		}
	}
	for what, s := range map[string]runner.Spec{"root": {User: &work.User{Name: "root"}}, "nobody known": {}} {
		if _, err := o.EncodeSharedHomeEntry(s); err == nil {
			t.Errorf("Pack accepted the user: %s", what)
		}
	}
}
