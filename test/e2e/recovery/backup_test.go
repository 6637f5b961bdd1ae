package recovery

import (
	"context"
	"errors"
	"fmt"
	"math/rand/v2"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"sync/atomic"
	"syscall"
	"testing"
	"time"

	"github.com/gpupool/gpupool/client"
	"github.com/gpupool/gpupool/client/apitype"
	"github.com/gpupool/gpupool/internal/journal/redis/redistest"
	"github.com/gpupool/gpupool/internal/site/hosttest"
	"github.com/gpupool/gpupool/test/harness"
)

// configured is a server with its configuration file.
type configured struct {
	*harness.Server
	config string
	api    *client.Client
}

// newConfigured prepares a server with a file journal, or with one in Redis.
func newConfigured(t *testing.T, journal string) *configured {
	config := filepath.Join(t.TempDir(), "gpupool.yaml")
	harness.Must(t, os.WriteFile(config, fmt.Appendf(nil, "server: {fake: 1x2xH100-80GB}\njournal: {%s}\n", journal), 0o600))
	return &configured{Server: &harness.Server{T: t, Data: filepath.Join(t.TempDir(), "data"), Flags: []string{"--config", config}}, config: config}
}

func (in *configured) serve() {
	in.T.Helper()
	ctx := in.T.Context()
	in.Addr = ""
	in.Start()
	in.api = in.Ready(ctx)
	harness.Until(ctx, in.T, "the server leads", func() bool {
		_, err := in.api.Secrets(ctx, "default") // Only a leader answers this.
		return err == nil
	})
}

// submitWithShell submits a held task that prints a variable of its shell and a secret.
func (in *configured) submitWithShell(mark string) {
	in.T.Helper()
	in.RunEnv([]string{"MARK=" + mark}, "run", "-d", "--hold", "--secret", "KEY", "sh", "-c", "echo $MARK $KEY").OK(in.T)
}

// releaseAndWait lets a held task run, and returns its output.
func (in *configured) releaseAndWait(id string) string {
	in.T.Helper()
	in.MustRun("task", "release", id)
	in.Run("wait", id) // The output shows whether it succeeded.
	return in.MustRun("logs", id)
}

func eachJournal(t *testing.T, test func(t *testing.T, journal func() string)) {
	hosttest.Long(t)
	t.Run("file", func(t *testing.T) { test(t, func() string { return "" }) })
	t.Run("redis", func(t *testing.T) { test(t, func() string { return "url: " + redistest.Start(t).URL() }) })
}

func TestBackupAndRestore(t *testing.T) {
	t.Parallel()
	eachJournal(t, func(t *testing.T, journal func() string) {
		in, file := newConfigured(t, journal()), filepath.Join(t.TempDir(), "backup.tar.gz")
		in.serve()
		harness.Must(t, in.api.PutSecret(t.Context(), "default", "KEY", "first"))
		in.MustRun("run", "echo", "old output")
		in.submitWithShell("typed")
		in.MustRun("backup", file, "--config", in.config)
		in.MustRun("backup", file+".small", "--no-logs", "--config", in.config)
		if info, err := os.Stat(file); err != nil || info.Mode().Perm() != 0o600 {
			t.Errorf("the backup: %v, %v", info, err)
		}
		if names, _ := exec.CommandContext(t.Context(), "tar", "-tzf", file+".small").Output(); strings.Contains(string(names), "run/") || !strings.Contains(string(names), "audit/") {
			t.Errorf("without logs the backup has:\n%s", names)
		}
		in.releaseAndWait("2") // This deletes its environment.
		harness.Must(t, in.api.PutSecret(t.Context(), "default", "KEY", "second"))
		harness.Must(t, in.api.PutSecret(t.Context(), "default", "LATER", "x"))
		in.MustRun("run", "-d", "sleep", "600")
		waitState(t.Context(), t, in.api, []uint64{3}, "running")
		in.refusesRestore(file, "a server is running")
		token := in.Token()
		in.StopWith(syscall.SIGTERM)
		in.refusesBadArchives(file)

		for _, target := range []*configured{in, newConfigured(t, journal())} {
			output := target.MustRun("restore", file, "--config", target.config)
			target.serve()
			names, err := target.api.Secrets(t.Context(), "default")
			got := fmt.Sprint(target.MustRun("logs", "1"), target.releaseAndWait("2"), target.MustRun("run", "echo", "third"), names, err, target.Token() == token)
			if want := "old output\ntyped first\nthird\n[KEY] <nil> true"; got != want || !strings.Contains(target.MustRun("audit"), "put-secret") {
				t.Errorf("after %q: got %q, want %q and the audit log", output, got, want)
			}
		}
		if kept, _ := filepath.Glob(in.Data + "/before-restore-*/secrets/default/LATER"); len(kept) != 1 {
			t.Error("the restore did not keep what it replaced")
		}
	})
}

func TestRestoreWidensNoAccess(t *testing.T) {
	t.Parallel()
	eachJournal(t, func(t *testing.T, journal func() string) {
		in, file := newConfigured(t, journal()), filepath.Join(t.TempDir(), "backup.tar.gz")
		in.serve()
		create := func() string { return strings.Fields(in.MustRun("tokens", "create", "--role", "admin"))[0] }
		kept := create()
		revoked := create()
		rotatedOut := in.Token()
		in.MustRun("backup", file, "--config", in.config)
		in.MustRun("tokens", "remove", strings.Split(revoked, "_")[1])
		in.MustRun("tokens", "rotate", "admin", "--overlap", "0s")
		in.MustRun("run", "true")
		in.StopWith(syscall.SIGTERM)
		archive, err := os.Open(file)
		harness.Must(t, err)
		defer archive.Close()
		restore := in.Command(t.Context(), "restore", "-", "--config", in.config)
		restore.Stdin = archive
		harness.Run(restore).OK(t)
		in.serve()
		for token, valid := range map[string]bool{kept: true, revoked: false, rotatedOut: false} {
			if got := in.RunEnv([]string{"GPUPOOL_SERVER=http://" + in.Addr, "GPUPOOL_TOKEN=" + token}, "ps"); (got.Code == 0) != valid {
				t.Errorf("token %s: %s; want it valid: %t", token, got, valid)
			}
		}
		if id, log := in.MustRun("run", "-d", "true"), in.MustRun("audit"); id != "2\n" || !strings.Contains(log, "rotate") || !strings.Contains(strings.ToLower(log), "restore") {
			t.Errorf("the next task is %s, and the audit log is\n%s", id, log)
		}
		fresh := newConfigured(t, journal())
		if got := fresh.Run("restore", file, "--config", fresh.config); got.Code != 0 || !strings.Contains(got.Stderr, "revoked after the backup are valid again") {
			t.Errorf("without a journal: %s", got)
		}
	})
}

func (in *configured) refusesRestore(file, why string) {
	in.T.Helper()
	before, _ := filepath.Glob(in.Data + "/*")
	got := in.Run("restore", file, "--config", in.config)
	after, _ := filepath.Glob(in.Data + "/*")
	if got.Code == 0 || !strings.Contains(got.Stderr, why) || !slices.Equal(before, after) {
		in.T.Errorf("restoring %s: %s; want %q and no change from %v to %v", file, got, why, before, after)
	}
}

func (in *configured) refusesBadArchives(file string) {
	whole, err := os.ReadFile(file)
	harness.Must(in.T, err)
	flipped := slices.Clone(whole)
	flipped[len(flipped)-6] ^= 1
	foreign, err := exec.CommandContext(in.T.Context(), "tar", "-czf", "-", "backup_test.go").Output()
	harness.Must(in.T, err)
	for _, bad := range [][]byte{nil, whole[:len(whole)/2], whole[:len(whole)-1], flipped, foreign, []byte("text")} {
		harness.Must(in.T, os.WriteFile(file+".bad", bad, 0o600))
		in.refusesRestore(file+".bad", "was not restored")
	}
	if !slices.ContainsFunc(harness.Processes(in.Data), func(p harness.Process) bool { return strings.Contains(p.Command, "sleep 600") }) {
		in.T.Error("a refused restore ended a task")
	}
}

// churn repeats three steps, so that the states of the server are known: set the secret to N, submit task N
// with N in its environment, and cancel task N-1, which deletes that one's environment.
func churn(ctx context.Context, in *configured, acknowledged *atomic.Uint64) error {
	for n := uint64(1); ctx.Err() == nil; n++ {
		text := strconv.FormatUint(n, 10)
		if err := in.api.PutSecret(ctx, "default", "KEY", text); err != nil {
			return err
		}
		if got := in.RunEnv([]string{"MARK=" + text}, "run", "-d", "--hold", "--secret", "KEY", "sh", "-c", "echo $MARK $KEY"); got.Code != 0 {
			return errors.New(got.String())
		}
		acknowledged.Store(n)
		if n > 1 {
			if _, err := in.api.Cancel(ctx, n-1); err != nil {
				return err
			}
		}
	}
	return ctx.Err()
}

func TestBackupsUnderLoad(t *testing.T) {
	t.Parallel()
	eachJournal(t, func(t *testing.T, journal func() string) {
		in, dir := newConfigured(t, journal()), t.TempDir()
		in.serve()
		ctx, stop := context.WithCancel(t.Context())
		defer stop()
		var acknowledged atomic.Uint64
		failed := make(chan error, 1)
		go func() { failed <- churn(ctx, in, &acknowledged) }()
		var atLeast []uint64
		for random := rand.New(rand.NewPCG(1, 2)); len(atLeast) < hosttest.Scaled(t, 10) && len(failed) == 0; {
			time.Sleep(time.Duration(random.IntN(200)) * time.Millisecond)
			if n := acknowledged.Load(); n > 0 {
				in.MustRun("backup", fmt.Sprint(dir, "/", len(atLeast)), "--config", in.config)
				atLeast = append(atLeast, n)
			}
		}
		if len(failed) > 0 {
			t.Fatal(<-failed)
		}
		stop()
		<-failed //nolint:errcheck // Only the end of the goroutine matters here.
		in.StopWith(syscall.SIGTERM)
		for i, least := range atLeast {
			in.MustRun("restore", fmt.Sprint(dir, "/", i), "--config", in.config)
			in.serve()
			in.checkChurnState(least)
			in.StopWith(syscall.SIGTERM)
		}
	})
}

// checkChurnState checks that the server is in a state that churn passes through.
func (in *configured) checkChurnState(least uint64) {
	var last uint64
	for task, err := in.api.Task(in.T.Context(), 1); err == nil; task, err = in.api.Task(in.T.Context(), last+1) {
		last = task.ID
	}
	allowed := []string{fmt.Sprintln(last, last), fmt.Sprintln(last, last+1)}
	for id := uint64(1); id < last; id++ {
		task, err := in.api.Task(in.T.Context(), id)
		harness.Must(in.T, err)
		if task.State == "cancelled" {
			continue
		}
		allowed = allowed[:1] // The next secret is set only after the cancellation.
		if got := in.releaseAndWait(fmt.Sprint(id)); id != last-1 || got != fmt.Sprintln(id, last) {
			in.T.Errorf("task %d of %d was not cancelled, and prints %q", id, last, got)
		}
	}
	if got := in.releaseAndWait(fmt.Sprint(last)); last < least || !slices.Contains(allowed, got) {
		in.T.Errorf("%d tasks were acknowledged and %d restored; the last prints %q, want one of %q", least, last, got, allowed)
	}
}

// BenchmarkBackup backs up 10,000 tasks, each with an environment of 4 KiB and a log, while another client submits.
func BenchmarkBackup(b *testing.B) {
	data := harness.Serve(b, "1x8xH100-80GB").Data
	api, err := client.New(client.SocketPrefix+data+"/gpupool.sock", "", client.WithRetry(time.Minute))
	if err != nil {
		b.Fatal(err)
	}
	submit := func() time.Duration {
		began := time.Now()
		task, err := api.Submit(b.Context(), apitype.TaskSpec{Command: []string{"true"}, GPUs: "1", Hold: true}, "")
		took := time.Since(began)
		if err == nil {
			_, err = api.Cancel(b.Context(), task.ID)
		}
		if err != nil {
			b.Fatal(err)
		}
		return took
	}
	for id := range 10_000 {
		submit()
		for name, size := range map[string]int{fmt.Sprintf("secrets/default/.shell-%d", id): 4 << 10, fmt.Sprintf("run/%d.0.0/log-0", id+1): 2 << 10} {
			text := make([]byte, size)
			for i := range text {
				text[i] = 'a' + byte(rand.IntN(16))
			}
			if err := errors.Join(os.MkdirAll(filepath.Dir(data+"/"+name), 0o700), os.WriteFile(data+"/"+name, text, 0o600)); err != nil {
				b.Fatal(err)
			}
		}
	}
	var during, without, cpu time.Duration
	for b.Loop() {
		backup := exec.CommandContext(b.Context(), harness.Binary(b), "backup", "--data", data, data+"/backup.tar.gz")
		done := make(chan error, 1)
		go func() { done <- backup.Run() }()
		n := 0
		for ; len(done) == 0; n++ {
			during = max(during, submit())
			time.Sleep(10 * time.Millisecond)
		}
		if err := <-done; err != nil {
			b.Fatal(err)
		}
		cpu += backup.ProcessState.UserTime() + backup.ProcessState.SystemTime()
		b.StopTimer()
		for range n {
			without = max(without, submit())
			time.Sleep(10 * time.Millisecond)
		}
		b.StartTimer()
	}
	b.ReportMetric(cpu.Seconds()/float64(b.N), "cpu-s/op")
	b.ReportMetric(float64(during.Milliseconds()), "worst-submit-ms")
	b.ReportMetric(float64(without.Milliseconds()), "worst-submit-without-ms")
}
