package freeze

import (
	"context"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"testing"
	"testing/synctest"
	"time"
)

// firstPID is above the kernel's pid_max, so signals to the mock's processes reach nothing.
const firstPID = 1_000_000_000

// mockCheckpoint follows the command line in package checkpoint/protocol. It names a process by the last digit of
// its pid, reads its state from the file of that name, and fails the action that is named in $0.
const mockCheckpoint = `cd "$1"; shift
if [ $1 = --get-state ]; then
	read state <${3#100000000}
	case $state in none) exit 1 ;; refused) exit 69 ;; esac
	echo $state; exit
fi
n=${4#100000000}
echo $2 $n $6 >>calls
[ "$0" != "$2 $n" ] || { printf 'injected failure\n\nstack trace'; exit 1; }
case $2 in lock | restore) echo locked ;; checkpoint) echo checkpointed ;; unlock) echo running ;; esac >$n`

// mockProcesses returns one process for each state, and a function that lists the actions performed on them.
func mockProcesses(t *testing.T, states, failing string) (p Processes, calls func() string) {
	dir := t.TempDir()
	var pids []int
	for i, state := range strings.Fields(states) {
		pids = append(pids, firstPID+i)
		if err := os.WriteFile(filepath.Join(dir, strconv.Itoa(i)), []byte(state+"\n"), 0o600); err != nil {
			t.Fatal(err)
		}
	}
	p = Processes{List: func() []int { return slices.Clone(pids) }, CheckpointCommand: []string{"sh", "-c", mockCheckpoint, failing, dir}}
	return p, func() string {
		b, _ := os.ReadFile(filepath.Join(dir, "calls"))
		return strings.ReplaceAll(strings.TrimSpace(string(b)), "\n", ", ")
	}
}

func expectError(t *testing.T, name string, err error, want string) {
	t.Helper()
	if want == "" && err != nil || want != "" && strings.Count(fmt.Sprint(err), want) != 1 {
		t.Errorf("%s: got error %v, want %q", name, err, want)
	}
}

func TestFreezeActions(t *testing.T) {
	for name, c := range map[string]struct {
		states, failing string
		gpus            int
		calls, err      string
	}{
		"locks all before copying": {states: "running none running", calls: "lock 0, lock 2, checkpoint 0, checkpoint 2"},
		"finishes an earlier try":  {states: "checkpointed locked", calls: "checkpoint 1"},
		"NCCL":                     {states: "running running", gpus: 2, err: "2 CUDA processes on 2 GPUs"},
		"failed process":           {states: "failed", err: "as failed"},
		"driver refuses":           {states: "refused", err: "exit status 69"},
		"no processes":             {err: ErrNoProcesses.Error()},
		"rolls back": {
			states: "running running", failing: "checkpoint 1", err: "injected failure",
			calls: "lock 0, lock 1, checkpoint 0, checkpoint 1, restore 0, unlock 0, unlock 1",
		},
	} {
		p, calls := mockProcesses(t, c.states, c.failing)
		p.GPUs = c.gpus
		expectError(t, name, p.Freeze(t.Context()), c.err)
		if got := calls(); got != c.calls {
			t.Errorf("%s: got calls %q, want %q", name, got, c.calls)
		}
	}
}

func TestThawActions(t *testing.T) {
	for name, c := range map[string]struct{ states, failing, device, calls, err string }{
		"same GPU":       {"checkpointed none running locked", "", "A", "restore 0, unlock 0, unlock 3", ""},
		"other GPU":      {"checkpointed", "", "B", "restore 0 A=B, unlock 0", ""},
		"refused move":   {"checkpointed checkpointed", "restore 0", "B", "restore 0 A=B", ErrCannotMove.Error()},
		"partial move":   {"checkpointed checkpointed", "restore 1", "B", "restore 0 A=B, unlock 0, restore 1 A=B", "stays locked"},
		"failed restore": {"checkpointed locked", "restore 0", "A", "restore 0, unlock 1", "stays locked"},
		"failed process": {"failed locked", "", "A", "unlock 1", "as failed"},
	} {
		p, calls := mockProcesses(t, c.states, c.failing)
		expectError(t, name, p.Thaw(t.Context(), []string{"A"}, []string{c.device}), c.err)
		if got := calls(); got != c.calls {
			t.Errorf("%s: got calls %q, want %q", name, got, c.calls)
		}
	}
}

func TestMovable(t *testing.T) {
	for states, want := range map[string]bool{"running": true, "none": false, "running none": false, "": false} {
		if p, _ := mockProcesses(t, states, ""); p.Movable(t.Context()) != want {
			t.Errorf("%q: want movable to be %t", states, want)
		}
	}
}

func TestRollbackEndsOnlyForAStoppedTask(t *testing.T) {
	for cause, want := range map[error]error{context.Canceled: nil, ErrStopping: ErrStopping} {
		synctest.Test(t, func(t *testing.T) {
			ctx, cancel := context.WithCancelCause(t.Context())
			rollback, done := rollbackContext(ctx)
			defer done()
			cancel(cause)
			time.Sleep(2 * rollbackGrace)
			if got := context.Cause(rollback); !errors.Is(got, want) {
				t.Errorf("after %v: got %v, want %v", cause, got, want)
			}
		})
	}
}
