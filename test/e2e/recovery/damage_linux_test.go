package recovery

import (
	"crypto/rand"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/gpupool/gpupool/internal/site/hosttest"
	"github.com/gpupool/gpupool/internal/site/unittest"
	"github.com/gpupool/gpupool/test/harness"
)

// TestPowerLoss restarts the server on a copy of its disk's image, which has only what had reached the device.
func TestPowerLoss(t *testing.T) {
	hosttest.Long(t)
	t.Parallel()
	dir := t.TempDir()
	sh := func(script string) harness.Result {
		cmd := exec.Command("sh", "-ec", script)
		cmd.Dir = dir
		return harness.Run(cmd)
	}
	const mount = "mount -o loop,commit=600 image disk" // The file system then commits only when it is asked to.
	if sh("mkdir disk project; truncate -s 300M image; mkfs.ext4 -q image; "+mount).Code != 0 {
		hosttest.Skip(t, "an ext4 on a loop device, which takes root")
	}
	t.Cleanup(func() { sh("umount -l disk") })
	s := &harness.Server{T: t, Data: filepath.Join(dir, "disk", "data"), GPUs: "1xH100-80GB"}
	s.Start()
	s.Ready(t.Context())
	cutPower := func() {
		s.StopWith(syscall.SIGKILL) // This flushes nothing. A copy beside a writer could show what no power loss leaves.
		sh("cp --sparse=always image after").OK(t)
		harness.KillAll(t, s.Data)
		harness.Until(t.Context(), t, "the disk is unmounted", func() bool { return sh("umount disk").Code == 0 })
		sh("mv after image; " + mount).OK(t)
		s.Start()
		s.Ready(t.Context())
	}
	submit := func(args ...string) string {
		return strings.TrimSpace(s.RunEnv([]string{"WORD=kept"}, append([]string{"run", "-d"}, args...)...).OK(t))
	}
	output := func(id string) string {
		s.Run("task", "release", id)
		s.Run("wait", id)
		return s.Run("logs", id).Stdout
	}
	sh("echo uploaded >project/data").OK(t)
	project := filepath.Join(dir, "project")
	for range 3 { // The journal's own sync covers other files only when the journal grows.
		id := submit("--hold", "printenv", "WORD")
		cutPower()
		unittest.Equal(t, "an accepted environment", output(id), "kept\n")
		cutPower()
		unittest.Equal(t, "an ended task's log", output(id), "kept\n")

		id = submit("--hold", "--upload", project, "cat", "data")
		cutPower()
		unittest.Equal(t, "an accepted upload", output(id), "uploaded\n")

		id = submit("--upload", project, "sh", "-c", "cat data; test -e "+dir+"/again || exec sleep 600; rm "+dir+"/again")
		harness.Until(t.Context(), t, "it runs", func() bool { return s.Run("logs", id).Stdout != "" })
		s.StopWith(syscall.SIGKILL)
		sh("touch again").OK(t)
		cutPower()
		unittest.Equal(t, "the working directory of the next attempt", output(id), "uploaded\n")
	}
}

func TestTaskEndsWhileTheServerIsDown(t *testing.T) {
	t.Parallel()
	s, gate := harness.Serve(t, "2xH100-80GB"), filepath.Join(t.TempDir(), "gate")
	exitFile := func(task string) string { return filepath.Join(s.Data, "run", task+".1.0", "exit.json") }
	for _, task := range []string{"1", "2"} {
		s.MustRun("run", "-d", "--gpus", "1", "sh", "-c", "until test -e "+gate+"; do sleep 0.02; done")
		harness.Until(t.Context(), t, "it runs", func() bool { return strings.Contains(s.MustRun("show", task), "start-up took") })
	}
	s.StopWith(syscall.SIGTERM)
	harness.Must(t, os.WriteFile(gate, nil, 0o600))
	harness.Until(t.Context(), t, "both have exited", func() bool { return len(harness.Processes(s.Data)) == 0 })
	harness.Must(t, os.Truncate(exitFile("2"), 5))
	restart := time.Now()
	s.Start()
	c := s.Ready(t.Context())

	task, err := c.WaitTask(t.Context(), 1, time.Minute)
	if harness.Must(t, err); task.State != "succeeded" || !task.Ended.Before(restart) {
		t.Errorf("it is %s since %s, and the server was started at %s", task.State, task.Ended, restart)
	}
	task, err = c.WaitTask(t.Context(), 2, time.Minute)
	harness.Must(t, err)
	unittest.Contains(t, "with a damaged exit file", task.State+": "+task.Reason.Message, "exit status was damaged")
	s.MustRun("run", "--gpus", "2", "true") // Its GPU is free.
}

func TestDamagedUploadReachesNoTask(t *testing.T) {
	t.Parallel()
	s, project := harness.Serve(t, "1xH100-80GB"), t.TempDir()
	data := make([]byte, 100_000) // gzip stores it as it is, so only the checksum shows the damage.
	rand.Read(data)
	harness.Must(t, os.WriteFile(filepath.Join(project, "data"), data, 0o600))
	s.MustRun("run", "-d", "--hold", "--upload", project, "true")
	uploads, _ := filepath.Glob(filepath.Join(s.Data, "secrets", "*uploads", "*"))
	unittest.Equal(t, "uploads", len(uploads), 1)
	stored, err := os.ReadFile(uploads[0])
	harness.Must(t, err)
	stored[len(stored)/2] ^= 1
	harness.Must(t, os.Remove(uploads[0]))
	harness.Must(t, os.WriteFile(uploads[0], stored, 0o400))
	s.MustRun("task", "release", "1")
	s.Run("wait", "1")
	unittest.Contains(t, "the task", s.MustRun("logs", "1"), "it is damaged")
}

func TestSuppliedMetricsTokenSaysNothingOfTheJournal(t *testing.T) {
	t.Parallel()
	s := &harness.Server{T: t, Data: t.TempDir(), GPUs: "1xH100-80GB"}
	token := filepath.Join(s.Data, "metrics-token")
	harness.Must(t, os.WriteFile(token, []byte(rand.Text()+"\n"), 0o600))
	s.Start()
	s.Ready(t.Context())
	s.StopWith(syscall.SIGTERM)
	harness.Must(t, os.Remove(token)) // A credential of systemd is never stored there.
	harness.Must(t, os.Remove(filepath.Join(s.Data, "journal.db")))
	unittest.Contains(t, "a lost journal", s.Run("serve", "--data", s.Data, "--fake", s.GPUs, "--listen", "127.0.0.1:0").Stderr, "gpupool restore")
}

func TestDamagedStateIsNoFreshStart(t *testing.T) {
	t.Parallel()
	s := harness.Serve(t, "1xH100-80GB")
	s.MustRun("tenants", "create", "ann")
	s.StopWith(syscall.SIGTERM)
	for _, c := range []struct {
		file   string
		damage func([]byte) []byte // nil removes the file
		want   string
	}{
		{"admin.token", func(b []byte) []byte { return b[:5] }, "cut short"},
		{"admin.token", func(b []byte) []byte { return b[:40] }, "and a final newline"},
		{"admin.token", func(b []byte) []byte { return make([]byte, len(b)) }, "damaged"},
		{"metrics-token", func(b []byte) []byte { return append(b[:5], '\n') }, "cut short"},
		{"installation", func(b []byte) []byte { return b[:5] }, "cut short"},
		{"journal.db", func([]byte) []byte { return nil }, "gpupool restore"},
		{"journal.db", nil, "gpupool restore"},
		{"journal.db", func(b []byte) []byte { clear(b[:os.Getpagesize()]); return b }, "run gpupool backup and restore"},
	} {
		path := filepath.Join(s.Data, c.file)
		intact, err := os.ReadFile(path)
		harness.Must(t, err)
		harness.Must(t, os.Remove(path))
		if c.damage != nil {
			harness.Must(t, os.WriteFile(path, c.damage(append([]byte{}, intact...)), 0o600))
		}
		unittest.Contains(t, c.file, s.Run("serve", "--data", s.Data, "--fake", s.GPUs, "--listen", "127.0.0.1:0").Stderr, c.want)
		if !strings.Contains(c.want, "backup and restore") { // That one is the last, and gets its remedy below.
			harness.Must(t, os.WriteFile(path, intact, 0o600))
		}
	}
	backup := filepath.Join(t.TempDir(), "backup.tar.gz")
	s.MustRun("backup", backup, "--data", s.Data)
	s.MustRun("restore", backup, "--data", s.Data)
	s.Start()
	s.Ready(t.Context())
	unittest.Contains(t, "after the remedy", s.MustRun("tenants"), "default")
}
