package task

import (
	"bytes"
	"fmt"
	"net/http"
	"strings"
	"testing"
	"time"

	"github.com/gpupool/gpupool/client/apitype"
	"github.com/gpupool/gpupool/internal/cli/cmdenv"
	"github.com/gpupool/gpupool/internal/cli/format"
)

func TestShownNames(t *testing.T) {
	const sweep = `{"id":12,"name":"sweep","state":"running","array":12,"index":0,"array_spec":"0-3"}`
	api := clientOf(t, func(r *http.Request) (int, string) {
		switch name := r.URL.Query().Get("name"); {
		case r.URL.Path == "/v1/tasks/12":
			return 200, sweep
		case name == "sweep":
			return 200, `{"items":[` + sweep + `]}`
		case r.URL.Path != "/v1/tasks" || name != "":
			return 200, `{}`
		}
		return 200, `{"items":[{"id":3,"command":["bash"]},{"id":4,"command":["python","a.py"]},{"id":5,"command":["python","b.py"]},
			{"id":6,"name":"other","command":["bash"]}]}`
	})
	resolve := func(parse func(string) (cmdenv.TaskRef, error), text string) string {
		r, err := parse(text)
		if err != nil {
			return err.Error()
		}
		id, err := r.Resolve(t.Context(), api)
		return fmt.Sprint(id, " ", err)
	}
	for text, want := range map[string]string{
		"bash": "3 <nil>", "python b.py": "5 <nil>", "python a…": "4 <nil>", "sweep[1]": "13 <nil>",
		"python…": "several tasks", "sweep[9]": "no index 9", "sweep[]": "expected a task", "zsh": "no task named zsh",
	} {
		if got := resolve(cmdenv.ParseShownRef, text); !strings.Contains(got, want) {
			t.Errorf("%q: got %q, want %q", text, got, want)
		}
		if got := resolve(cmdenv.ParseRef, text); strings.Contains(got, "<nil>") {
			t.Errorf("cancel would take %q for task %s", text, got)
		}
	}
}

func TestLogsMentionTheTimeLimit(t *testing.T) {
	for code, want := range map[string]string{"max_runtime": "task 7 was stopped: reached its time limit of 1h\n", "exit_code": ""} {
		api := clientOf(t, func(*http.Request) (int, string) {
			return 200, `{"id":7,"state":"failed","reason":{"code":"` + code + `","message":"reached its time limit of 1h"}}`
		})
		var errs bytes.Buffer
		(&app{Env: &cmdenv.Env{Err: &errs}}).mentionTimeLimit(t.Context(), api, 7)
		if errs.String() != want {
			t.Errorf("%s: got %q, want %q", code, errs.String(), want)
		}
	}
}

func TestWakeIsNoNewAttempt(t *testing.T) {
	for reason, want := range map[*apitype.Reason]bool{nil: false, {Code: "preempted"}: true} {
		x := apitype.Explanation{Task: apitype.Task{ID: 7, State: "running", Epoch: 2, RestartReason: reason}}
		if got := fmt.Sprint(format.Explanation(x, time.Now())); strings.Contains(got, "attempt 2") != want {
			t.Errorf("with the restart reason %v: got %s", reason, got)
		}
	}
}
