package process_test

import (
	"io"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/gpupool/gpupool/internal/core/work"
	"github.com/gpupool/gpupool/internal/secrets"
	"github.com/gpupool/gpupool/internal/site/hosttest"
	"github.com/gpupool/gpupool/internal/site/people"
	"github.com/gpupool/gpupool/internal/site/runner"
	"github.com/gpupool/gpupool/internal/site/runner/process"
)

// Each tenant's programs run as its own user in a private directory, and cannot read other tenants' or the
// server's files.
func TestUsers(t *testing.T) {
	hosttest.RequireRoot(t, "become another user")
	ctx, open := testContext(t), t.TempDir() // others may pass through it
	dir := filepath.Join(open, "run")
	for _, d := range []string{open, filepath.Dir(open)} {
		if err := os.Chmod(d, 0o755); err != nil && d == open {
			t.Fatal(err)
		}
	}
	exe, err := os.Executable()
	if err != nil {
		t.Fatal(err)
	}
	nobody, err := people.Parse("nobody")
	if err != nil {
		t.Fatal(err)
	}
	r, err := process.New(dir, process.Options{ShimCommand: []string{exe, "__shim"}, WorkDirRoot: filepath.Join(open, "work")})
	if err != nil {
		t.Fatal(err)
	}
	accounts := map[string]*people.Account{"a": {User: work.User{UID: 2001, GID: 3001}}, "b": {User: work.User{UID: 2002, GID: 3002}}, "c": &nobody}
	next := uint64(0)
	run := func(tenant, script string) string {
		t.Helper()
		next++
		id := runner.ID{Task: next, Epoch: 1}
		if err := r.Start(ctx, runner.Spec{ID: id, Tenant: tenant, Account: accounts[tenant], Command: []string{"/bin/sh", "-c", script}}); err != nil {
			t.Fatal(err)
		}
		if st, err := r.Wait(ctx, id); err != nil || st.Exit.LostReason != "" {
			t.Fatalf("%+v, %v", st, err)
		}
		l, err := r.Logs(ctx, id, runner.LogOptions{})
		if err != nil {
			t.Fatal(err)
		}
		defer l.Close()
		b, err := io.ReadAll(l)
		if err != nil {
			t.Fatal(err)
		}
		return strings.TrimSpace(string(b))
	}
	first := run("a", "umask 022; id -u; id -g; id -G; echo mine > file; cat file; ls -ld . | cut -c1-10; [ $HOME = $PWD ] && echo home; grep NoNewPrivs /proc/self/status; pwd")
	want := "2001\n3001\n3001\nmine\ndrwx------\nhome\nNoNewPrivs:\t1\n"
	if !strings.HasPrefix(first, want) {
		t.Fatalf("a's task printed %q, want %q", first, want)
	}
	lines := strings.Split(first, "\n")
	theirs := lines[len(lines)-1]
	if got := run("b", "id -u; cat "+theirs+"/file; ls "+theirs); !strings.HasPrefix(got, "2002\n") || strings.Contains(got, "mine") || strings.Count(got, "ermission denied") != 2 {
		t.Errorf("tenant b read tenant a's file: %q", got)
	}
	if got := run("b", "cat "+dir+"/1.1.0/spec.json; ls "+dir+"; kill -9 $PPID; echo alive"); strings.Count(got, "ermission denied") != 2 || !strings.HasSuffix(got, "alive") || !strings.Contains(got, "not permitted") {
		t.Errorf("tenant b can read the server's files or kill its shim: %q", got)
	}
	if got := run("c", "id -un"); got != "nobody" {
		t.Errorf("a tenant without a user of its own runs as %q", got)
	}
	for id := range next { // Forget removes empty working directories.
		if err := r.Forget(ctx, runner.ID{Task: id + 1, Epoch: 1}); err != nil {
			t.Fatal(err)
		}
	}
	left, _ := filepath.Glob(filepath.Join(open, "work", "*", "[0-9]*")) // The marker of the volume stays.
	if len(left) != 1 || left[0] != theirs {
		t.Errorf("got directories %v, want only the non-empty %s", left, theirs)
	}
	if marked, _ := filepath.Glob(filepath.Join(dir, "*", "left")); len(marked) != 1 || marked[0] != dir+"/1.1.0/left" {
		t.Errorf("got the markers %v, want only that of the directory that is left", marked)
	}
}

// A task has its submitter's user, groups, directory, environment, umask and limits. Errors do not reveal paths
// that are hidden from that user.
func TestSubmitterShellIsInherited(t *testing.T) {
	hosttest.RequireRoot(t, "become another user")
	ctx, open := testContext(t), t.TempDir()
	for _, d := range []string{open, filepath.Dir(open)} { // others may pass through both
		if err := os.Chmod(d, 0o755); err != nil {
			t.Fatal(err)
		}
	}
	nobody, err := people.Parse("nobody")
	if err != nil {
		t.Fatal(err)
	}
	mine, hidden := filepath.Join(open, "mine"), filepath.Join(open, "hidden")
	for _, err := range []error{os.Mkdir(mine, 0o700), os.Chown(mine, int(nobody.UID), int(nobody.GID)), os.MkdirAll(filepath.Join(hidden, "inner"), 0o755), os.Chmod(hidden, 0o700)} {
		if err != nil {
			t.Fatal(err)
		}
	}
	exe, err := os.Executable()
	if err != nil {
		t.Fatal(err)
	}
	kept := secrets.Store{Dir: filepath.Join(open, "secrets")}
	r, err := process.New(filepath.Join(open, "run"), process.Options{ShimCommand: []string{exe, "__shim"}, WorkDirRoot: filepath.Join(open, "work"), Secrets: kept})
	if err != nil {
		t.Fatal(err)
	}
	next := uint64(0)
	start := func(dir string, command ...string) runner.ID {
		t.Helper()
		shell, err := kept.SaveShell("t", "", secrets.Shell{Dir: dir, Environ: []byte("PATH=/usr/bin:/bin\x00HOME=/mine\x00KEY=a\nb"), Umask: new(0o027), Limits: map[int]secrets.Limit{7: {Soft: 99, Hard: 111}}})
		if err != nil {
			t.Fatal(err)
		}
		next++
		id := runner.ID{Task: next, Epoch: 1}
		user := work.User{Name: nobody.Name, UID: nobody.UID, GID: nobody.GID, Groups: []uint32{4001, 4002}}
		if err := r.Start(ctx, runner.Spec{ID: id, Tenant: "t", Command: command, User: &user, ShellEnvName: shell}); err != nil {
			t.Fatal(err)
		}
		return id
	}
	run := func(dir string, command ...string) (printed string, code int) {
		t.Helper()
		id := start(dir, command...)
		st, err := r.Wait(ctx, id)
		if err != nil {
			t.Fatal(err)
		}
		l, err := r.Logs(ctx, id, runner.LogOptions{})
		if err != nil {
			t.Fatal(err)
		}
		defer l.Close()
		b, err := io.ReadAll(l)
		if err != nil {
			t.Fatal(err)
		}
		return string(b), st.Exit.Code
	}
	want := "65534 65534 4001 4002\n" + mine + " /mine a b\n99 111 0027\n-rw-r----- 65534\n0000000000000000\n"
	if got, code := run(mine, "sh", "-c", "id -u | tr '\n' ' '; id -G; echo $PWD $HOME $KEY; echo $(ulimit -Sn) $(ulimit -Hn) $(umask); >file; stat -c '%A %u' file; sed -n 's/CapEff:.//p' /proc/self/status"); got != want || code != 0 {
		t.Errorf("it printed %q, code %d, want %q", got, code, want)
	}
	if got, code := run(mine, "sh", "-c", "echo out >/dev/stdout && echo err >/dev/stderr"); got != "out\nerr\n" || code != 0 {
		t.Errorf("a script that opens /dev/stdout printed %q, code %d", got, code)
	}
	if err := os.WriteFile(filepath.Join(mine, "plain"), []byte("echo read by a shell\n"), 0o755); err != nil {
		t.Fatal(err)
	}
	if got, code := run(mine, "./plain"); got != "read by a shell\n" || code != 0 {
		t.Errorf("a script without a shebang printed %q, code %d", got, code)
	}
	for _, x := range []struct {
		dir, program, says string
		code               int
	}{
		{filepath.Join(hidden, "inner"), "true", "is not accessible to user 65534", 126},
		{filepath.Join(hidden, "none"), "true", "is not accessible to user 65534", 126}, // The error must not reveal whether it exists.
		{mine, hidden + "/inner", "not found", 127},
		{mine, "no-such-program", "not found", 127},
	} {
		if got, code := run(x.dir, x.program); code != x.code || !strings.Contains(got, x.says) {
			t.Errorf("%s in %s printed %q, code %d, want %q, code %d", x.program, x.dir, got, code, x.says, x.code)
		}
	}
	long := start(mine, "sleep", "1000")
	for typed, want := range map[bool]string{true: "NoNewPrivs:\t0\n", false: "NoNewPrivs:\t1\n"} { // A token alone must not allow sudo.
		p, err := r.Exec(ctx, long, runner.Exec{Command: []string{"grep", "NoNewPrivs", "/proc/self/status"}, LocalUser: typed})
		if err != nil {
			t.Fatal(err)
		}
		if got, err := io.ReadAll(p.Out); string(got) != want || err != nil {
			t.Errorf("exec (typed: %t) printed %q, %v", typed, got, err)
		}
		p.Close()
	}
	if err := r.Stop(ctx, long, 0, ""); err != nil {
		t.Fatal(err)
	}
	if _, err := r.Wait(ctx, long); err != nil { // The shim writes to its directory until then.
		t.Fatal(err)
	}
	gone := work.User{Name: "who-was-here", UID: nobody.UID, GID: nobody.GID}
	if err := r.Start(ctx, runner.Spec{ID: runner.ID{Task: 99, Epoch: 1}, Tenant: "t", Command: []string{"true"}, User: &gone}); err == nil || !strings.Contains(err.Error(), "not on this machine") {
		t.Errorf("task of a user whose UID was reassigned: got %v", err)
	}
}
