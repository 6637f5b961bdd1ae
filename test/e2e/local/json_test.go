package local

import (
	"context"
	"encoding/json"
	"errors"
	"io"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/spf13/cobra"

	"github.com/gpupool/gpupool/internal/cli"
	"github.com/gpupool/gpupool/internal/cli/admin"
	"github.com/gpupool/gpupool/internal/cli/cmdenv"
	"github.com/gpupool/gpupool/internal/cli/lab"
	"github.com/gpupool/gpupool/internal/cli/ray"
	"github.com/gpupool/gpupool/internal/cli/report"
	"github.com/gpupool/gpupool/internal/cli/top"
	"github.com/gpupool/gpupool/internal/site/hosttest"
	"github.com/gpupool/gpupool/test/harness"
)

// passthroughCommands lists the commands that relay another program's output, and so have no JSON.
var passthroughCommands = map[string]string{
	"run": "the output of its command", "exec": "the same", "attach": "the output of a task", "forward": "a port", "logs": "the output of a task", "lease run": "the output of its command", "completion": "a script for a shell",
	"models logs": "the output of an engine", "models chat": "the answer of a model", "ray run": "the output of its script", "ray attach": "the output of a task", "ray head": "the same", "ray worker": "the same",
	"slurm sbatch": "Slurm's formats", "slurm salloc": "the same", "slurm srun": "the same", "slurm squeue": "the same", "slurm scancel": "the same", "slurm sacct": "the same", "slurm sinfo": "the same", "slurm scontrol": "the same", "slurm sacctmgr": "the same",
}

// untestableCommands lists the commands that cannot run in this test, with the reason.
var untestableCommands = map[string]string{"login": "it needs a token or a provider; TestLoginWithToken runs it",
	"slurm install": "it refuses where a real Slurm is on PATH; TestSlurm runs it", "ray up": "it starts Ray, which need not be installed", "lab bench kubernetes": "it starts a control plane, which need not be built"}

// groups only hold other commands.
var groups = []string{"task", "rollout", "service", "lab", "lab bench", "ray", "slurm"}

// dataCommands has a command line for each command that prints data of its own; they are run in this order.
var dataCommands = []string{
	"version", "ps", "run -d --gpus 1/7 sleep 300", "run -d --gpus 1 sleep 300", "run -d --hold sleep 300",
	"queue", "show 1", "events", "top", "open", "task release 3", "task hold 3", "task set 3 --priority high", "task park 2", "task wake 2", "task resize 2 auto", "task saved 2", "task requeue 2", "cancel 1 2 3",
	"gpus", "gpus cordon 7", "gpus uncordon 7", "gpus drain 7", "hosts", "hosts remove gone", "pools", "pools set default --mode static",
	"tenants", "tenants create ann", "tenants set ann --limit 2", "quota", "quota set ann --gpus 3", "tokens", "tokens create --role viewer --name 0", "tokens rotate admin", "tokens remove TOKEN",
	"tokens create --role inference", "tokens set --requests-per-minute 60 TOKEN",
	"secrets --tenant ann", "secrets set KEY --tenant ann", "secrets remove KEY --tenant ann", "tenants remove ann",
	"lease acquire --gpus 1/7", "lease", "lease renew 4", "lease release 4",
	"run --gpus 0 --upload . echo 5", "wait 5", "task fetch 5 back", "task remove", "task remove 5", // it has files once it has run, and its output is JSON, too
	"run -d --gpus 1/7 sleep 300", "task finished 6", "task rerun 1", "cancel 6 7",
	"rollout start --pools default", "rollout status", "rollout stop", "loadtest --tenant default --duration 10ms --queries 3 --clients 1",
	"models add chat sleep 300", "models", "models list", "models show chat", "models usage", "models requests", "models set chat --ttl 1m", "models load -d chat", "models unload -d chat",
	"models restart chat", "models history chat", "models undo chat --to 1", "models export", "models files", "models remove chat", "models import llama-swap.yaml --dry-run", "ray status", "ray down gone", "slurm remove .",
	"book 1 --from 20h --for 2h", "book", "book remove 1",
	"report", "audit", "assess --csv readings.csv", "doctor", "serve --listen 127.0.0.1:0 --data other --fake 1xH100-80GB",
	"service install --dry-run", "service remove --dry-run", "config", "config good.yaml", "config --schema", "config --rules",
	"lab simulate --trace own.csv", "lab plan own.csv --hosts 2x8xH100-80GB", "lab bench mig --gpus 8 --loads 0.9 --seeds 1 --requests 50", "lab bench engine --gpus 80", "lab storm --seeds 1 --steps 10",
	"lab bench queue --trace own.csv --demand 2", "lab bench packing --trace openb", "lab bench elastic --only silos-philly", "lab bench models --only active-6",
	"logout", "backup saved.tar.gz", "journal", "restore saved.tar.gz", "journal --facts", "journal export copy", "journal import copy new.db", "journal adopt",
}

// failingCommands lists command lines that are expected to fail.
var failingCommands = []string{"logout", "hosts remove gone", "ray down gone", "journal adopt", "lab bench packing --trace openb"}

// TestEveryCommandSpeaksJSON walks the tree: with -o json each command prints JSON and nothing else, or
// refuses with nothing on its standard output.
func TestEveryCommandSpeaksJSON(t *testing.T) {
	hosttest.Long(t)
	t.Parallel()
	left := map[string]bool{}
	var look func(c *cobra.Command)
	look = func(c *cobra.Command) {
		name := strings.TrimPrefix(c.CommandPath(), "gpupool ")
		left[name] = c.HasParent() && !slices.Contains(groups, name)
		for _, sub := range c.Commands() {
			if !sub.Hidden && name != "completion" {
				look(sub)
			}
		}
	}
	root := cli.Root(new(cmdenv.Env), top.Commands, ray.Commands, report.Commands, admin.Host{}.Commands, lab.Commands)
	look(root)
	for _, exempt := range []map[string]string{passthroughCommands, untestableCommands} {
		for name := range exempt {
			delete(left, name)
		}
	}
	s := harness.Serve(t, "8xH100-80GB")
	dir := t.TempDir()
	write := func(name, text string) { harness.Must(t, os.WriteFile(filepath.Join(dir, name), []byte(text), 0o600)) }
	write("good.yaml", "pools:\n  - name: a\n")
	write("llama-swap.yaml", `models: {chat: {cmd: "sleep ${PORT}"}}`)
	write("own.csv", "submit_s,duration_s,gpus\n0,60,1\n10,60,1\n")
	write("readings.csv", "time,gpu,utilisation\n2026-11-23T00:00:00Z,a,0\n2026-11-23T00:05:00Z,a,50\n2026-11-23T00:10:00Z,a,50\n")
	token := ""
	for _, line := range dataCommands {
		args := strings.Fields(line)
		if line == "journal" { // a file that a server has open cannot be read
			s.StopWith(syscall.SIGKILL) // A crash leaves records after the last snapshot.
		}
		c, _, err := root.Find(args)
		harness.Must(t, err)
		delete(left, strings.TrimPrefix(c.CommandPath(), "gpupool "))
		if args[len(args)-1] == "TOKEN" {
			args[len(args)-1] = token
		}
		out, errs := runWithJSON(t, s, dir, args)
		docs := 0
		for d := json.NewDecoder(strings.NewReader(out)); ; docs++ {
			var doc any
			if err := d.Decode(&doc); errors.Is(err, io.EOF) {
				break
			} else if err != nil {
				t.Errorf("gpupool %s -o json: %v in\n%s", line, err, out)
				break
			}
		}
		var made struct{ ID string }
		if strings.HasPrefix(line, "tokens create") {
			harness.Must(t, json.Unmarshal([]byte(out), &made))
			token = made.ID
		}
		if refused := slices.Contains(failingCommands, line); docs == 0 != refused || refused && !strings.HasPrefix(errs, "gpupool: ") {
			t.Errorf("gpupool %s -o json printed %d documents, and printed %q", line, docs, errs)
		}
	}
	for name, is := range left {
		if !is {
			continue
		}
		t.Errorf("gpupool %s is not tried with -o json: add a line for it", name)
	}
}

// runWithJSON runs a command with -o json; serve is ended once it has printed its document.
func runWithJSON(t *testing.T, s *harness.Server, dir string, args []string) (out, errs string) {
	t.Helper()
	at := 1
	if args[0] != "run" {
		at = len(args)
	}
	args = append(append(append([]string{}, args[:at]...), "-o", "json"), args[at:]...)
	ctx, cancel := context.WithTimeout(t.Context(), 5*time.Minute)
	defer cancel()
	cmd, stdout, stderr := harness.Capture(s.Command(ctx, args...))
	cmd.Dir = dir
	cmd.Stdin = strings.NewReader("value")
	cmd.Env = append(cmd.Env, "HOME="+dir)
	harness.Must(t, cmd.Start())
	if args[0] == "serve" {
		harness.Poll(ctx, func() bool { return strings.HasSuffix(stdout.String(), "}\n") })
		harness.Must(t, cmd.Process.Signal(syscall.SIGTERM))
	}
	_ = cmd.Wait() // A refusal is fine.
	return stdout.String(), stderr.String()
}
