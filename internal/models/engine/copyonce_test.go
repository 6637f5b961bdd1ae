package engine

import (
	"fmt"
	"net/http"
	"net/http/httptest"
	"slices"
	"strings"
	"testing"

	"github.com/gpupool/gpupool/internal/site/unittest"
)

func TestCopyOnceIsUsedOnlyWhereItWasTested(t *testing.T) {
	for _, c := range []struct {
		command, version, results string
		shipped, on               bool
		why                       string
	}{
		{"vllm serve m -tp 2 --max_model_len 9", "0.36.0", `"on","on"`, true, true, ""},
		{"docker run vllm/vllm-openai:latest m", "0.36.0+cu130", `"on"`, true, true, ""},
		{"vllm serve m", "0.36.1", `"on"`, true, true, ""},
		{"vllm serve m", "1.0.0", `"on"`, true, true, ""},
		{"vllm serve m", "0.35.0", `"on"`, true, false, "0.36 or later"},
		{"vllm serve m", "", `"on"`, true, false, "0.36 or later"},
		{"vllm serve m", "0.36.0", `"on","no memory"`, true, true, "no memory"},
		{"vllm serve m", "0.36.0", `null`, true, false, "internals differ"},
		{"vllm serve m", "0.36.0", `{}`, true, false, "internals differ"},
		{"vllm serve m --worker-ext=my.Own", "0.36.0", `"on"`, false, false, "--worker-ext"},
		{"vllm serve m --sleep-mode-backend cumem", "0.36.0", `"on"`, false, false, "--sleep-mode-backend"},
		{"vllm serve m --enable-eplb", "0.36.0", `"on"`, false, false, "--enable-eplb"},
		{"vllm serve --config c.yaml", "0.36.0", `"on"`, false, false, "--config"},
	} {
		server := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, _ *http.Request) { fmt.Fprintf(w, `{"results":[%s]}`, c.results) }))
		t.Cleanup(server.Close)
		started, err := vLLM().Prepare(Command{Args: strings.Fields(strings.Replace(c.command, "vllm serve", "/absent/vllm serve", 1))}, Setup{CopyOnce: true})
		unittest.Contains(t, c.command, err, "")
		on, why := enableCopyOnce(t.Context(), &Client{BaseURL: server.URL}, started, c.version)
		unittest.Contains(t, "file", started.Files[copyOnceModule+".py"], "class Extension")
		if shipped := slices.Contains(started.Args, copyOnceModule+".Extension"); shipped != c.shipped || on != c.on || !strings.Contains(why, c.why) || c.why == "" && why != "" {
			t.Errorf("%+v: got %t, %t, %q", c, shipped, on, why)
		}
	}
}

func TestCopyOnceFailuresAreRecognised(t *testing.T) {
	unittest.Contains(t, "the extension's note", StockSleepReason(copyOnceSource), "checking the weights")
	for line, want := range map[string]int{
		"ModuleNotFoundError: No module named 'gpupool_copyonce'":              1,
		"ERROR config: worker_extension_cls='gpupool_copyonce.Extension', x=1": 0,
	} {
		unittest.Equal(t, line, len(Rejected(line, []string{vllmExtension})), want)
	}
}
