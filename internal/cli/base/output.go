package base

import (
	"bytes"
	"encoding/json"
	"fmt"
	"io"
	"os"
	"slices"
	"strings"
	"time"

	"github.com/schollz/progressbar/v3"
	"golang.org/x/term"

	"github.com/gpupool/gpupool/client/apitype"
	"github.com/gpupool/gpupool/internal/cli/format"
	"github.com/gpupool/gpupool/internal/fsutil"
)

var Outputs = []string{"table", "wide", "json", "yaml"}

func (a *Env) CheckOutput() error {
	switch {
	case slices.Contains(Outputs, a.Flags.Output):
		return nil
	case strings.ContainsAny(a.Flags.Output, "./%"): // as for sbatch
		return Usagef("unknown output format %q: use table, wide, json or yaml; gpupool run --output-file writes a task's output to a file", a.Flags.Output)
	}
	return Usagef("unknown output format %q: use table, wide, json or yaml", a.Flags.Output)
}

// Print shows v as JSON or YAML, or lets table write it for people; wide asks for
// more columns.
func (a *Env) Print(v any, table func(w io.Writer, wide bool)) error {
	switch a.Flags.Output {
	case "json":
		enc := json.NewEncoder(a.Out)
		enc.SetIndent("", "  ")
		enc.SetEscapeHTML(false)
		return enc.Encode(v)
	case "yaml":
		return writeYAML(a.Out, v)
	}
	table(a.Out, a.Flags.Output == "wide")
	return nil
}

// Say shows what was done: v as JSON or YAML, or a sentence.
func (a *Env) Say(v any, format string, args ...any) error {
	return a.Print(v, func(w io.Writer, _ bool) { fmt.Fprintf(w, format+"\n", args...) })
}

// Structured reports whether a program reads what is printed.
func (a *Env) Structured() bool { return a.Flags.Output == "json" || a.Flags.Output == "yaml" }

// Terminal returns a stream as a file if it is a terminal, and otherwise nil.
func Terminal(stream any) *os.File {
	if f, ok := stream.(*os.File); ok && term.IsTerminal(int(f.Fd())) {
		return f
	}
	return nil
}

// Colours paints words, on a terminal and unless NO_COLOR is set.
type Colours bool

func (a *Env) Colours() Colours {
	_, off := os.LookupEnv("NO_COLOR")
	return Colours(IsTerminal(a.Out) && !off)
}

func (c Colours) Paint(code, s string) string {
	if !c || s == "" {
		return s
	}
	return "\x1b[" + code + "m" + s + "\x1b[0m"
}

func (c Colours) State(s string) string {
	switch s {
	case "running", "succeeded", "ok":
		return c.Paint("32", s)
	case "queued", "starting", "yielding", "parked", "expired", "suspect", "cordoned", "draining", "drained":
		return c.Paint("33", s)
	case "failed", "broken":
		return c.Paint("31", s)
	}
	return s
}

// DecodeOutput runs a command with -o json and decodes its output instead of printing it.
func (a *Env) DecodeOutput(into any, run func() error) error {
	var printed bytes.Buffer
	out, format := a.Out, a.Flags.Output
	a.Out, a.Flags.Output = &printed, "json"
	err := run()
	a.Out, a.Flags.Output = out, format
	if err != nil {
		return err
	}
	return json.Unmarshal(printed.Bytes(), into)
}

// IsTerminal reports whether a stream is a terminal.
func IsTerminal(stream any) bool { return Terminal(stream) != nil }

// ReadHidden prompts for a line on the terminal of standard input, and does not echo it.
func (a *Env) ReadHidden(prompt string) ([]byte, error) {
	fmt.Fprint(a.Err, prompt)
	defer fmt.Fprintln(a.Err)
	return term.ReadPassword(int(Terminal(a.In).Fd()))
}

// PrintEvent writes one event: a line for people, or a JSON document a line.
func (a *Env) PrintEvent(ev apitype.Event) error {
	if a.Structured() {
		return json.NewEncoder(a.Out).Encode(ev)
	}
	about := ""
	if ev.Task != 0 {
		about = fmt.Sprintf("task %d of %s", ev.Task, ev.Tenant)
	}
	_, err := fmt.Fprintf(a.Out, "%s  %-15s %-20s %s\n", ev.At.Local().Format("15:04:05.000"), ev.Kind, about, format.Truncate(format.Printable(format.Event(ev)), 160))
	return err
}

// WriteReport replaces the file only once the report is complete.
func (a *Env) WriteReport(path string, write func(io.Writer) error) error {
	if err := fsutil.Replace(path, 0o644, write); err != nil {
		return fmt.Errorf("cannot write the report: %w", err)
	}
	fmt.Fprintf(a.Err, "report written to %s\n", path)
	return nil
}

// ByteProgress returns a progress bar for a transfer. The size is -1 if it is unknown.
func (a *Env) ByteProgress(what string, size int64) *progressbar.ProgressBar {
	return a.progressBar(what, size, progressbar.OptionShowBytes(true))
}

// Progress returns a progress bar that counts. Like ByteProgress, it is shown only on a terminal.
func (a *Env) Progress(what string) *progressbar.ProgressBar {
	return a.progressBar(what, -1, progressbar.OptionShowCount())
}

func (a *Env) progressBar(what string, size int64, unit progressbar.Option) *progressbar.ProgressBar {
	return progressbar.NewOptions64(size,
		progressbar.OptionSetDescription(what), progressbar.OptionSetWriter(a.Err), progressbar.OptionSetVisibility(IsTerminal(a.Err)),
		unit, progressbar.OptionSetWidth(30), progressbar.OptionThrottle(65*time.Millisecond), progressbar.OptionClearOnFinish())
}
