//go:build linux

package local

import (
	"net/http"
	"net/http/httptest"
	"os"
	"regexp"
	"strings"
	"testing"

	"github.com/gpupool/gpupool/internal/site/hosttest"
	"github.com/gpupool/gpupool/test/harness"
)

// TestBatchOfUsers runs the batch options as real users of a server that is root.
func TestBatchOfUsers(t *testing.T) {
	hosttest.Long(t)
	t.Parallel()
	if !inSandbox(t) {
		return
	}
	called := make(chan string, 1)
	receiver := httptest.NewServer(http.HandlerFunc(func(_ http.ResponseWriter, r *http.Request) {
		select {
		case called <- r.URL.Path:
		default:
		}
	}))
	defer receiver.Close()
	m := newMachine(t, "ann", "bob")
	config := "server: {fake: 1xH100-80GB, listen: '127.0.0.1:0'}\nqueue: {high_priority: {tenants: [bob]}}\n" +
		"tasks: {webhooks: {public: false, allow: ['" + receiver.Listener.Addr().String() + "']}}\n"
	harness.Must(t, os.WriteFile("/etc/gpupool/config.yaml", []byte(config), 0o644))
	m.root("gpupool service install")
	defer m.as("root", "gpupool cancel --wait --all --tenant ann; gpupool cancel --wait --all --tenant bob; systemctl stop gpupool") //nolint:errcheck // the machine ends with the test

	m.mustRun("ann", `umask 077; gpupool run --output-file logs/out --on-end 'id -un >hook' --webhook `+receiver.URL+`/done id -un </dev/null && gpupool wait on-end-1`)
	if got := m.root("cd /home/ann; cat logs/out hook; stat -c '%U %a' logs logs/out hook"); got != "ann\nann\nann 700\nann 600\nann 600\n" {
		t.Errorf("the output file and the on-end command's file, with their owners and modes:\n%s", got)
	}
	if path := <-called; path != "/done" {
		t.Errorf("the webhook went to %s", path)
	}

	m.root("echo kept >/etc/gpupool/kept")
	m.wantFailure("bob", "ln -s /etc/gpupool/kept link; gpupool run --output-file link true </dev/null", "permission denied")
	if got := m.root("cat /etc/gpupool/kept"); got != "kept\n" {
		t.Errorf("a user's task changed root's file to %q", got)
	}

	m.wantFailure("ann", "gpupool run -d --priority high true", "may not use high priority")
	m.mustRun("ann", "gpupool run -d sleep 600 && until gpupool ps | grep -q running; do sleep 0.1; done; gpupool run -d --name private echo private")
	m.mustRun("bob", "gpupool run -d --priority high true")
	queue := m.mustRun("bob", "gpupool queue -o wide")
	if !regexp.MustCompile(`\n6 +bob +true .* GPU +1 .*\n5 +ann +- .* GPU +2 `).MatchString(queue) || strings.Contains(queue, "private") {
		t.Errorf("bob sees this queue, want his task and then ann's, without its name or command:\n%s", queue)
	}
	if own := m.mustRun("bob", "gpupool queue -o json"); strings.Contains(own, `"ann"`) {
		t.Errorf("the JSON has other users' tasks without --everyone:\n%s", own)
	}
}
