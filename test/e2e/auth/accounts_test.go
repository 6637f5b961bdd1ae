//go:build linux

package auth

import (
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"syscall"
	"testing"

	"golang.org/x/sys/unix"

	"github.com/gpupool/gpupool/internal/site/hosttest"
	"github.com/gpupool/gpupool/internal/site/unittest"
	"github.com/gpupool/gpupool/test/harness"
)

// serveAsRoot starts a server whose tenants get accounts.
func serveAsRoot(t *testing.T, process string) sharedServer {
	hosttest.RequireRoot(t, "create Unix accounts")
	t.Parallel()
	s := serveShared(t, process)
	s.CreatesAccounts = true
	return s
}

// hasPtrace reports whether this process may see the open files of other users' processes.
func hasPtrace(t *testing.T) bool {
	var sets [2]unix.CapUserData
	harness.Must(t, unix.Capget(&unix.CapUserHeader{Version: unix.LINUX_CAPABILITY_VERSION_3}, &sets[0]))
	return sets[0].Effective&(1<<unix.CAP_SYS_PTRACE) != 0
}

// submit starts a task in the background, and returns its ID.
func (s sharedServer) submit(token, arguments string) string {
	s.t.Helper()
	return strings.TrimSpace(s.as(token, "gpupool run -d "+arguments+" 2>/dev/null"))
}

// await waits until a script prints a text, and returns all that it prints.
func (s sharedServer) await(script, text string) (got string) {
	s.t.Helper()
	harness.Until(s.t.Context(), s.t, script+" prints "+text, func() bool {
		got = s.as("", script+" || true")
		return strings.Contains(got, text)
	})
	return got
}

// asUser runs a script in the login shell of a UID.
func (s sharedServer) asUser(uid uint32, script string) string {
	cmd := s.shell("", "exec 2>&1; "+script)
	cmd.SysProcAttr = &syscall.SysProcAttr{Credential: &syscall.Credential{Uid: uid, Gid: uid}}
	return harness.Run(cmd).Stdout
}

func TestAccountOutlivesItsMachine(t *testing.T) {
	s := serveAsRoot(t, "")
	ann := s.newToken("tenants create ann")
	const look = `env -u HOME gpupool run sh -c 'id -un; id -u; cat ~/kept; echo kept >~/kept'`
	s.as(ann, look)
	first, account := s.as(ann, look), s.Accounts()[0]
	unittest.Contains(t, "its tasks", first, fmt.Sprintf("%s\n%d\nkept\n", account.Name, account.UID))
	unittest.Contains(t, "outside a task", s.asUser(account.UID, "gpupool ps"), "part of none of them")

	queued := s.submit(ann, "--hold id -u")
	s.as("", "gpupool backup --data "+s.Data+" backup.tar.gz")
	s.StopWith(syscall.SIGTERM)
	// One command swaps the user, so that no other test takes the UID.
	s.as("", fmt.Sprintf("useradd --non-unique --uid %d --no-user-group -K MAIL_DIR=/nonexistent other-%[1]d; userdel %s", account.UID, account.Name))
	removeOther := fmt.Sprintf("userdel other-%d", account.UID)
	t.Cleanup(func() { _ = exec.Command("sh", "-c", removeOther).Run() })
	harness.Must(t, os.RemoveAll(s.Data))
	s.as("", "gpupool restore --config config.yaml --data "+s.Data+" backup.tar.gz")
	s.Start()
	s.Ready(t.Context())

	const taken = "another user of this machine has taken"
	unittest.Contains(t, "a new task", s.as(ann, "! gpupool run true"), taken)
	s.as(ann, "gpupool task release "+queued)
	s.await("gpupool show "+queued, taken)
	s.as("", removeOther)
	unittest.Contains(t, "with the UID free", s.as(ann, look), account.Name+"\n"+fmt.Sprint(account.UID)+"\nkept\n")
	unittest.Contains(t, "the task that waited", s.as(ann, "gpupool wait "+queued+"; gpupool logs "+queued), fmt.Sprint(account.UID))

	s.as("", "gpupool tenants remove ann")
	successor := s.newToken("tenants create ann")
	home := filepath.Join(s.dir, "work", "homes", account.Name)
	unittest.Contains(t, "a later tenant of that name", s.as(successor, "! gpupool run cat "+home+"/kept"), "Permission denied")
}

func TestOnlyAdminsEnterAnAdminsTask(t *testing.T) {
	for defaultUser, uid := range map[string]string{`""`: "0", "nobody": "65534"} {
		t.Run(defaultUser, func(t *testing.T) {
			s := serveAsRoot(t, "default_user: "+defaultUser)
			admin, operator := s.newToken("tokens create --role admin"), s.newToken("tokens create --role operator")
			shell := s.submit(admin, "--on-end 'id -u' -t sh")
			failed := s.submit(admin, "false")
			member := s.newToken("tokens create --tenant default")
			s.await("gpupool show "+failed, "failed")
			unittest.Equal(t, "the admin", s.as(admin, "gpupool exec "+shell+" id -u"), uid+"\n")
			for _, token := range []string{member, operator} {
				for _, command := range []string{"exec " + shell + " id -u", "task rerun " + failed} {
					unittest.Contains(t, command, s.as(token, "! gpupool "+command), "only admins")
				}
				for _, route := range []string{"attach?input=true", "forward?port=80"} {
					const upgrade = "-H 'Connection: Upgrade' -H 'Upgrade: websocket' -H 'Sec-WebSocket-Version: 13' -H 'Sec-WebSocket-Key: AAAAAAAAAAAAAAAAAAAAAA=='"
					curl := fmt.Sprintf(`curl -sm 60 --unix-socket socket %s -H "Authorization: Bearer $GPUPOOL_TOKEN" 'http://localhost/v1/tasks/%s/%s'`, upgrade, shell, route)
					unittest.Contains(t, route, s.as(token, curl), "only admins")
				}
				own := s.submit(token, "--gpus 0 sleep 600")
				s.await("gpupool show "+own, "running")
				unittest.Contains(t, "their own task", s.as(token, "gpupool exec "+own+" id -un"), "gpupool-default-")
			}
			s.as(admin, "gpupool cancel --wait "+shell)
			unittest.Equal(t, "its on-end command", s.await("gpupool logs on-end-"+shell+" 2>/dev/null", "\n"), uid+"\n")
		})
	}
}

// As installed, an admin's own task runs as nobody. A workflow's steps must share its files.
func TestStepsOfAnAdminsTaskKeepItsUser(t *testing.T) {
	s := serveAsRoot(t, "default_user: nobody")
	admin := s.newToken("tokens create --role admin")
	driver := s.submit(admin, `--gpus 0 sh -c 'unset GPUPOOL_TOKEN; exec 2>&1; echo shared >file
		echo input | gpupool run --gpus 0 sh -c "id -u; cat file -" | xargs; gpupool exec $GPUPOOL_TASK echo step; echo end'`)
	got := s.await("gpupool logs "+driver, "end\n")
	unittest.Contains(t, "a task that it submits", got, "65534 shared input\n")
	unittest.Contains(t, "a step in itself", got, "step\n")
}

func TestAnotherAdminsRerunKeepsTheUser(t *testing.T) {
	const sys = 3
	s := serveAsRoot(t, "")
	s.serve(fmt.Sprintf("server: {socket: %s/socket}\nprocess: {work_dir: %[1]s/work, default_user: nobody}\nauth: {users: {admins: sys}}", s.dir))
	failed := s.submit(s.newToken("tokens create --role admin"), "--gpus 0 sh -c 'id -u; false'")
	s.await("gpupool show "+failed, "failed")
	unittest.Contains(t, "a local admin", s.asUser(sys, "gpupool task rerun "+failed), "rerun as task 2")
	unittest.Equal(t, "its user", s.await("gpupool logs 2 2>/dev/null", "\n"), "65534\n")
}

func TestServerThatIsNotRootTrustsOnlyWhomItIsTold(t *testing.T) {
	t.Parallel()
	s, uid, gid := newShared(t), os.Geteuid(), os.Getegid()
	if uid == 0 {
		uid, gid = 1, 1
		s.Wrapper = []string{"sh", "-c", `shift; exec setpriv --reuid 1 --regid 1 --clear-groups "$0" "$@"`, s.exe}
	}
	config := "server: {socket: " + s.dir + "/socket}\nallocation: {retries: 1}\n"
	trusting := config + fmt.Sprintf(`process: {users: {ann: "%d:%d"}}`, uid, gid)
	s.serve(trusting)
	ann := s.newToken("tenants create ann")
	unittest.Contains(t, "a trusted tenant", s.as(ann, "gpupool run id -u"), fmt.Sprint(uid))
	queued := s.submit(ann, "--hold echo done")

	s.serve(config)
	unittest.Contains(t, "her task", s.as(ann, "! gpupool run true"), "process.users: {ann: ")
	forAnn := s.submit("", "--tenant ann sleep 600")
	s.await("gpupool show "+forAnn, "running")
	unittest.Contains(t, "an admin's task for her", s.as(ann, "! gpupool exec "+forAnn+" true"), "only admins")
	s.as(ann, "gpupool task release "+queued)
	s.await("gpupool show "+queued, "this server is not root")

	s.serve(trusting)
	unittest.Contains(t, "the task that waited", s.as(ann, "gpupool wait "+queued+"; gpupool logs "+queued), "done")
}

func TestWhoReadsMetricsWithoutAToken(t *testing.T) {
	const daemon, bin, sys, sync, nobody = 1, 2, 3, 4, 65534
	s := serveAsRoot(t, "default_user: nobody, users: {models: bin, old: nobody}")
	scrape := "for way in '' '--unix-socket " + s.dir + "/socket'; do curl -s -o /dev/null -w '%{http_code} ' --noproxy '*' $way http://" + s.Addr + "/metrics; done"
	const open, closed = "200 200 ", "401 401 "
	unittest.Equal(t, "nobody, as a tenant's user", s.asUser(nobody, scrape), closed)
	s.serve(fmt.Sprintf("server: {socket: %s/socket}\nprocess: {work_dir: %[1]s/work, default_user: nobody, users: {models: bin}}\nauth: {users: {admins: sys}}", s.dir))
	harness.Must(t, os.WriteFile(filepath.Join(s.dir, "scrape"), []byte(scrape), 0o644))
	s.asUser(sync, "gpupool ps") // This makes it a tenant.
	// Some users may also run tasks. In a container, the server cannot tell which process holds their TCP connection.
	outsideTasks := open
	if !hasPtrace(t) {
		outsideTasks = "401 200 "
	}
	for uid, want := range map[uint32]string{0: open, daemon: open, sys: outsideTasks, nobody: outsideTasks, 63000: open, bin: closed, sync: closed, 52001: closed} {
		unittest.Equal(t, fmt.Sprint("UID ", uid), s.asUser(uid, scrape), want)
	}
	s.asUser(sys, "gpupool run true") // This makes it a tenant too.
	for tenant, token := range map[string]string{
		"ann":     s.newToken("tenants create ann"),
		"default": s.newToken("tokens create --role admin"), // Its tasks run as nobody.
		"sys":     s.newToken("tokens create --tenant sys"),
	} {
		unittest.Equal(t, "a task of "+tenant, s.as(token, "gpupool run --tenant "+tenant+" sh scrape 2>/dev/null"), closed)
	}
}
