package systemd_test

import (
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"
)

// TestPackage runs the packages' post-install and pre-remove scripts, with stubs of gpupool and systemctl that
// print their arguments.
func TestPackage(t *testing.T) {
	const ours, other = "ExecStart=/usr/bin/gpupool serve\n", "ExecStart=/usr/local/bin/gpupool serve\n"
	for _, c := range []struct{ script, why, unit, env, want string }{
		{"installed.sh 1", "the first install", "", "", "To pool the GPUs of this machine: sudo gpupool service install\n"},
		{"installed.sh 2", "an upgrade", ours, "", "gpupool service install\n"},
		{"installed.sh 2", "of a service that was stopped", ours, "STOPPED=3", ""},
		{"installed.sh 2", "of another program", other, "", ""},
		{"installed.sh 2", "that is refused", ours, "REFUSED=1", "gpupool service install\ngpupool was not updated, or does not start: " +
			"see above, and systemctl status gpupool\n"},
		{"removed.sh upgrade", "a newer one comes", ours, "", ""},
		{"removed.sh remove", "for good", ours, "", "gpupool service remove --preempt\n"},
		{"removed.sh 0", "beside another program", other, "", ""},
		{"removed.sh 0", "without a service", "", "", ""},
	} {
		dir := t.TempDir()
		write := func(name, text string) {
			if err := os.WriteFile(filepath.Join(dir, name), []byte(text), 0o700); err != nil {
				t.Fatal(err)
			}
		}
		write("gpupool", "#!/bin/sh\necho gpupool \"$@\"\nexit ${REFUSED:-0}\n")
		write("systemctl", "#!/bin/sh\nexit ${STOPPED:-0}\n")
		if c.unit != "" {
			write("unit", c.unit)
		}
		name, arg, _ := strings.Cut(c.script, " ")
		script, err := os.ReadFile("../../../deploy/package/" + name)
		if err != nil {
			t.Fatal(err)
		}
		here := strings.NewReplacer("=/etc/systemd/system/gpupool.service", "="+dir+"/unit", " /usr/bin/gpupool service", " "+dir+"/gpupool service")
		cmd := exec.CommandContext(t.Context(), "sh", "-c", here.Replace(string(script)), name, arg)
		cmd.Env = append(os.Environ(), "PATH="+dir+":"+os.Getenv("PATH"), c.env)
		out, err := cmd.CombinedOutput()
		if err != nil {
			t.Errorf("%s, %s: %v", c.script, c.why, err)
		}
		same(t, c.script+", "+c.why, c.want, string(out))
	}
}
