package task

import (
	"context"
	"errors"
	"fmt"
	"io"
	"net/http"
	"net/http/httptest"
	"os"
	"path"
	"path/filepath"
	"strings"
	"testing"

	"github.com/coder/websocket"
	"github.com/creack/pty"

	"github.com/gpupool/gpupool/client"
	"github.com/gpupool/gpupool/client/apitype"
	"github.com/gpupool/gpupool/internal/cli/cmdenv"
)

func TestFailedMember(t *testing.T) {
	third := &apitype.Exit{Code: 7, FailedMember: 2}
	for _, tc := range []struct {
		name       string
		gang       int
		reason     string
		exit       *apitype.Exit
		wantMember int
		wantFailed bool
	}{
		{"exit code", 3, "exit_code", third, 2, true},
		{"signal", 3, "exit_signal", third, 2, true},
		{"lost process", 3, "exit_lost", third, 2, true},
		{"member 0", 3, "exit_code", &apitype.Exit{Code: 7}, 0, true},
		{"time limit", 3, "max_runtime", third, 0, false},
		{"single member", 0, "exit_code", &apitype.Exit{Code: 7}, 0, false},
		{"no exit status", 3, "exit_lost", nil, 0, false},
	} {
		task := apitype.Task{State: "failed", Gang: tc.gang, Reason: apitype.Reason{Code: tc.reason}, Exit: tc.exit}
		if member, failed := failedMember(task); member != tc.wantMember || failed != tc.wantFailed {
			t.Errorf("%s: got %d and %t, want %d and %t", tc.name, member, failed, tc.wantMember, tc.wantFailed)
		}
	}
}

// serveEndedTask serves task 7, which has exited with a code, and whose attach stream has only some control messages.
func serveEndedTask(t *testing.T, code int, notes ...string) *client.Client {
	t.Helper()
	state := "succeeded"
	if code != 0 {
		state = "failed"
	}
	server := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		if path.Base(r.URL.Path) != "attach" {
			fmt.Fprintf(w, `{"id":7,"state":%q,"reason":{"code":"exit_code"},"exit":{"code":%d}}`, state, code)
			return
		}
		conn, err := websocket.Accept(w, r, nil)
		if err != nil {
			t.Error(err)
			return
		}
		for _, note := range notes {
			_ = conn.Write(r.Context(), websocket.MessageBinary, append([]byte{apitype.StreamNote}, note...))
		}
		_ = conn.Close(websocket.StatusNormalClosure, "")
	}))
	t.Cleanup(server.Close)
	api, err := client.New(server.URL, "gpa_x")
	if err != nil {
		t.Fatal(err)
	}
	return api
}

// Standard output with standard error mixed in fails a command only where it may be taken for data.
func TestMergedOutput(t *testing.T) {
	const merged, lost = `{"merged":true}`, `{"lost":true}`
	file, err1 := os.Create(filepath.Join(t.TempDir(), "out"))
	log, err2 := os.Create(filepath.Join(t.TempDir(), "log"))
	null, err3 := os.OpenFile(os.DevNull, os.O_WRONLY, 0)
	screen, terminal, err4 := pty.Open()
	reader, pipe, err5 := os.Pipe()
	if err := errors.Join(err1, err2, err3, err4, err5); err != nil {
		t.Fatal(err)
	}
	for _, f := range []*os.File{file, log, null, screen, terminal, reader, pipe} {
		t.Cleanup(func() { _ = f.Close() })
	}
	run := func(ctx context.Context, a *app, api *client.Client) error {
		return a.runAttached(ctx, api, apitype.TaskSpec{}, &specFlags{})
	}
	attach := func(ctx context.Context, a *app, api *client.Client) error { return a.attach(ctx, api, 7) }
	logs := func(ctx context.Context, a *app, api *client.Client) error {
		_, err := a.follow(ctx, api, 7, followOptions{logs: &client.LogQuery{}})
		return err
	}
	for name, c := range map[string]struct {
		command  func(context.Context, *app, *client.Client) error
		out, err io.Writer
		notes    []string
		code     int
		want     string // part of the error
	}{
		"run >file":            {run, file, terminal, []string{merged}, 0, "may be corrupt"},
		"run | program":        {run, pipe, log, []string{merged}, 0, "may be corrupt"},
		"run of a failed task": {run, file, log, []string{merged}, 3, ""},
		"run with a gap too":   {run, file, log, []string{lost, merged}, 0, "incomplete"},
		"run of exact output":  {run, file, log, nil, 0, ""},
		"run >log 2>&1":        {run, log, log, []string{merged}, 0, ""},
		"run 2>&1 | tee":       {run, pipe, pipe, []string{merged}, 0, ""},
		"run 2>log":            {run, terminal, log, []string{merged}, 0, ""},
		"run >/dev/null":       {run, null, log, []string{merged}, 0, ""},
		"attach >file":         {attach, file, log, []string{merged}, 0, "may be corrupt"},
		"attach, failed task":  {attach, file, log, []string{merged}, 3, ""},
		"attach >log 2>&1":     {attach, log, log, []string{merged}, 0, ""},
		"logs -f >file":        {logs, file, log, []string{merged}, 0, ""},
	} {
		code, err := exitCodeOf(c.command(t.Context(), &app{&cmdenv.Env{Out: c.out, Err: c.err}}, serveEndedTask(t, c.code, c.notes...)))
		if code != c.code || (err == nil) != (c.want == "") || !strings.Contains(fmt.Sprint(err), c.want) {
			t.Errorf("%s: got code %d and error %v, want %d and %q", name, code, err, c.code, c.want)
		}
	}
}
