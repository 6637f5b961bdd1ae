package worker

import (
	"fmt"
	"os"
	"path/filepath"
	"testing"
	"time"

	"github.com/gpupool/gpupool/internal/models/engine"
	"github.com/gpupool/gpupool/internal/models/worker/protocol"
	"github.com/gpupool/gpupool/internal/site/unittest"
)

// The container client is a shell script that lists two containers and logs its other calls.
func TestStopContainer(t *testing.T) {
	const client = `case "$*" in *label=ours) echo a;; ps*) echo 'a :1->80'; echo 'b :7->80';; *) echo "$*" >>calls;; esac`
	for label, want := range map[string]string{"ours": "kill a\nrm --force a\n", "": "kill b\n"} {
		p := &process{port: 7, label: label, dir: t.TempDir(), output: &output{log: t.Output()}}
		p.container = &engine.Container{CLI: []string{"sh", "-c", client, "client"}}
		p.stopContainer()
		calls, err := os.ReadFile(filepath.Join(p.dir, "calls"))
		unittest.Contains(t, "ReadFile", err, "")
		unittest.Equal(t, "calls", string(calls), want)
	}
}

func TestStopCommandRunsBeforeTheSignal(t *testing.T) {
	h, e := newHarness(t, Options{}), mock("command", "m")
	e.StopCommand = []string{"sh", "-c", "kill -9 $PID && echo stopped $PORT >&2; exit 1"}
	port := h.move(e, awake).Port
	h.send(protocol.DesiredState{Exit: true})
	<-h.exited
	unittest.Contains(t, "log", h.logged(), fmt.Sprint("the stop command failed: exit status 1: stopped ", port))
}

func TestDefinitionMistakesArePermanent(t *testing.T) {
	for want, change := range map[string]func(*protocol.Engine){
		"exit status 127":            func(e *protocol.Engine) { e.Command = []string{"sh", "-c", "exit 127"} },
		"/absent returns status 404": func(e *protocol.Engine) { e.HealthPath = "/absent" },
	} {
		h, e := newHarness(t, Options{HealthInterval: 100 * time.Millisecond}), mock("command", "m")
		change(&e)
		h.want(as(e, awake))
		s := h.await("m", failed)
		unittest.Contains(t, "reason", s.Failure, want)
		unittest.Equal(t, "permanent", s.FailureIsPermanent, true)
	}
}
