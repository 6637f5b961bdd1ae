package worker

import (
	"fmt"
	"io"
	"strings"
	"testing"
	"testing/synctest"

	"github.com/gpupool/gpupool/internal/site/unittest"
)

func TestOutputIsCopiedToTheLog(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var log strings.Builder
		o := &output{log: &log, model: "m"}
		unittest.Equal(t, "before any output", o.summary(), "it wrote no output")
		for _, chunk := range []string{"\r1%", "\r2%", "\r3%", "\r4%\n", `"GET /metrics HTTP/1.1" 200` + "\n", "GET /health\n", "\n", "bye"} {
			fmt.Fprint(o, chunk)
		}
		o.flush()
		unittest.Equal(t, "log", log.String(), "m: 1%\nm: 4%\nm: GET /health\nm: \nm: bye\n")
		unittest.Equal(t, "lines that show progress", o.lineCount(), 3)
		unittest.Equal(t, "summary", o.summary(), "last output: bye")
	})
}

func TestSummaryKeepsFirstAndLastErrors(t *testing.T) {
	o := &output{log: io.Discard}
	fmt.Fprint(o, "error 1\nerror 1\nerror 2\nerror 3\nerror 4\nerror 5\nbye\n")
	unittest.Equal(t, "summary", o.summary(), "errors: error 1 | error 2 | error 4 | error 5; last output: bye")
}

func TestErrorThatPythonIgnoredIsNoCause(t *testing.T) {
	for _, cause := range []string{"RuntimeError: no kernel image is available", "triton.runtime.errors.OutOfResources: out of resource"} {
		o := &output{log: io.Discard}
		fmt.Fprintln(o, "Error in sitecustomize; set PYTHONVERBOSE for traceback:\nModuleNotFoundError: No module named 'wrapt'")
		fmt.Fprintln(o, cause+"\nRuntimeError: See above.")
		unittest.Equal(t, "summary", o.summary(), "errors: "+cause+"; last output: RuntimeError: See above.")
	}
}

func TestExceptionWithoutAMessageIsQuoted(t *testing.T) {
	for _, prefix := range []string{"", "(EngineCore pid=7) ", "(EngineCore pid=7) ERROR 01-02 10:00:00 [core.py:1] ", "[rank0]: "} {
		o := &output{log: io.Discard}
		for _, line := range []string{`  File "a.py", line 3, in f`, "    raise NotImplementedError", "AssertionError", "RuntimeError: See above."} {
			fmt.Fprintln(o, prefix+line)
		}
		unittest.Contains(t, "summary", o.summary(), `errors: AssertionError (File "a.py", line 3, in f);`)
	}
}
