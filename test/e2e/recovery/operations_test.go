package recovery

import (
	"context"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/gpupool/gpupool/internal/journal/redis/redistest"
	settings "github.com/gpupool/gpupool/internal/server/config"
	"github.com/gpupool/gpupool/internal/site/hosttest"
	"github.com/gpupool/gpupool/test/harness"
)

// operationsPrelude defines a systemctl that starts and stops real servers, and helpers for the scenarios.
const operationsPrelude = `set -euo pipefail
systemctl() { # start, stop or restart UNIT
  local unit=$2 pid="$W/$2.pid"
  case $1 in
  restart) systemctl stop "$unit"; systemctl start "$unit" ;;
  stop)
    [ -e "$pid" ] || return 0
    kill "$(cat "$pid")"
    while kill -0 "$(cat "$pid")" 2>/dev/null; do sleep 0.02; done
    rm "$pid" ;;
  start)
    local port=$PORT
    case $unit in
    gpupool-a) port=$PORT_A ;;
    gpupool-b) port=$PORT_B ;;
    esac
    setsid gpupool serve --config "$CONFIG" --listen "127.0.0.1:$port" >>"$W/$unit.log" 2>&1 </dev/null &
    echo $! >"$pid"
    for i in $(seq 5000); do
      curl -s -o /dev/null -D - "http://127.0.0.1:$port/v1/whoami" 2>/dev/null | grep -q '^HTTP/1.1 401' && [ -e "$GPUPOOL_DATA/server.json" ] && return
      kill -0 "$(cat "$pid")" 2>/dev/null || { cat "$W/$unit.log"; return 1; }
      sleep 0.05
    done
    return 1 ;;
  esac
}
state() { set +x; until gpupool show "$1" >"$W/got" 2>&1 && grep -q "^state  *$2" "$W/got"; do sleep 0.05; done; cat "$W/got"; set -x; }
running() { state "$1" running; }
share() { sed -i "/^journal:/,/^$/s|^  url: .*|  url: $JOURNAL|" "$CONFIG"; }
`

// setJournalStep marks the step at which the reader sets the journal's URL.
const setJournalStep = "# set journal.url in $CONFIG\n"

// scenarios holds the setup and the checks for each section of the page.
var scenarios = map[string]struct{ before, after string }{
	"Backup": {
		"systemctl start gpupool; gpupool run -d --gpus 1/7 sleep 300; running 1",
		"running 1",
	},
	"Restore": {
		`systemctl start gpupool; gpupool run -d --gpus 1/7 sleep 300; gpupool run -d --hold --gpus 1/7 sleep 300; running 1
gpupool backup "$BACKUPS/gpupool.tar.gz"
gpupool run -d --gpus 1/7 sleep 300; running 3
# of a task before a reboot: its number is another program's now
sleep 300 >/dev/null 2>&1 & stranger=$!; mkdir "$GPUPOOL_DATA/run/1.9.0"; echo $stranger > "$GPUPOOL_DATA/run/1.9.0/lock"`,
		"kill -0 $stranger; kill $stranger; state 1 failed; gpupool task release 2; running 2; ! gpupool show 3",
	},
	"Upgrade": {
		"systemctl start gpupool; gpupool run -d --gpus 1/7 sleep 300; running 1",
		`running 1; tar -tzf "$BACKUPS/before-upgrade.tar.gz"`,
	},
	"Migrate to Redis": {
		"systemctl start gpupool; gpupool run -d --gpus 1/7 sleep 300; running 1",
		`running 1; [ "$(gpupool show 1 -o json | grep -c '"epoch": 1,')" = 1 ]; test ! -e "$GPUPOOL_DATA/journal.db"`,
	},
	"Failover": {
		"share; systemctl start gpupool-a; systemctl start gpupool-b; gpupool run -d --gpus 1/7 sleep 300; running 1",
		`running 1; curl -s -o /dev/null -D - "$SERVER_A/healthz" | grep -i '^gpupool-role: follower'`,
	},
	"Rolling upgrade": {
		"share; systemctl start gpupool-a; systemctl start gpupool-b; gpupool run -d --gpus 1/7 sleep 300; running 1",
		`running 1; tar -tzf "$BACKUPS/before-upgrade.tar.gz"`,
	},
	"Recover from a stale journal": {
		`systemctl start gpupool; gpupool run -d --gpus 1/7 sleep 300; running 1
systemctl stop gpupool; cp "$GPUPOOL_DATA/journal.db" older.db; systemctl start gpupool
gpupool run -d --gpus 1/7 sleep 300; running 2; systemctl stop gpupool
cp older.db "$GPUPOOL_DATA/journal.db"
! gpupool serve --config "$CONFIG" --listen 127.0.0.1:0 2> refused; grep -q 'the journal is older than what ran here' refused`,
		"state 1 failed; ! gpupool show 2",
	},
	"Inspect the journal": {
		"systemctl start gpupool; gpupool run -d --gpus 1/7 -e SECRET=hidden true; gpupool wait 1 2>/dev/null || until gpupool show 1 | grep -q succeeded; do sleep 0.05; done",
		`gpupool events | tee facts | grep succeeded
pid=$(cat "$W/gpupool.pid"); kill -9 "$pid"; while kill -0 "$pid" 2>/dev/null; do sleep 0.02; done
gpupool journal --facts | tee -a facts | grep succeeded; ! grep hidden facts`,
	},
}

// TestOperations runs every command of docs/operations.md, against real servers and a real
// Redis.
func TestOperations(t *testing.T) {
	hosttest.Long(t)
	hosttest.RequirePrograms(t, "redis-server", "redis-cli", "curl", "bash", "setsid")
	page, err := os.ReadFile("../../../docs/operations.md")
	if err != nil {
		t.Fatal(err)
	}
	seen := 0
	for section := range strings.SplitSeq(string(page), "\n## ") {
		title, body, _ := strings.Cut(section, "\n")
		commands := shellOf(body)
		scenario, known := scenarios[title]
		if known != (commands != "") {
			t.Errorf("section %q has commands: %t, and a scenario here: %t", title, commands != "", known)
		}
		if !known {
			continue
		}
		seen++
		t.Run(title, func(t *testing.T) { runScenario(t, scenario.before, commands, scenario.after) })
	}
	if seen != len(scenarios) {
		t.Errorf("%d sections have a scenario, and the page has %d of them", len(scenarios), seen)
	}
}

// shellOf joins the blocks of commands in a section.
func shellOf(body string) string {
	var out strings.Builder
	in := false
	for line := range strings.Lines(body) {
		switch {
		case strings.HasPrefix(line, "```"):
			in = strings.TrimSpace(line) == "```sh"
		case in:
			out.WriteString(line)
		}
	}
	return out.String()
}

func runScenario(t *testing.T, before, commands, after string) {
	r := redistest.Start(t)
	dir, err := filepath.EvalSymlinks(t.TempDir())
	if err != nil {
		t.Fatal(err)
	}
	data := filepath.Join(dir, "data")
	config := filepath.Join(dir, "config.yaml")
	installed := strings.Replace(settings.Example(), "\n  fake: \"\"\n", "\n  fake: 1xH100-80GB\n", 1)
	if err := os.WriteFile(config, []byte(installed), 0o600); err != nil {
		t.Fatal(err)
	}
	if err := os.Mkdir(filepath.Join(dir, "backups"), 0o700); err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { harness.KillAll(t, dir) })
	ctx, cancel := context.WithTimeout(context.Background(), 10*time.Minute)
	defer cancel()
	script := operationsPrelude + "\n# before\n" + before + "\n# the page\n" + strings.Replace(commands, setJournalStep, "share\n", 1) + "\n# after\n" + after + "\n"
	cmd := exec.CommandContext(ctx, "bash", "-x", "-c", script)
	cmd.SysProcAttr = &syscall.SysProcAttr{Setpgid: true}
	cmd.Cancel = func() error { return syscall.Kill(-cmd.Process.Pid, syscall.SIGKILL) }
	cmd.WaitDelay = time.Second
	cmd.Dir = dir
	a, b := hosttest.FreePort(t), hosttest.FreePort(t)
	cmd.Env = append(os.Environ(), "PATH="+filepath.Dir(harness.Binary(t))+":"+os.Getenv("PATH"), "HOME="+dir, "W="+dir, "GPUPOOL_DATA="+data, "CONFIG="+config,
		"BACKUPS="+filepath.Join(dir, "backups"), "JOURNAL="+r.URL(), fmt.Sprint("REDIS_PORT=", r.Port), fmt.Sprint("PORT=", hosttest.FreePort(t)),
		fmt.Sprint("PORT_A=", a), fmt.Sprint("PORT_B=", b), fmt.Sprint("SERVER_A=http://127.0.0.1:", a), fmt.Sprint("SERVER_B=http://127.0.0.1:", b))
	if out, err := cmd.CombinedOutput(); err != nil {
		t.Errorf("%v\n%s", err, out)
	}
}
