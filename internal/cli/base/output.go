package base

import (
	"bytes"
	"encoding/json"
	"fmt"
	"io"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"time"

	"github.com/schollz/progressbar/v3"
	"golang.org/x/term"

	"github.com/gpupool/gpupool/client/apitype"
	"github.com/gpupool/gpupool/internal/cli/format"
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

func IsTerminal(f *os.File) bool { return term.IsTerminal(int(f.Fd())) }

// Colours paints words, on a terminal and unless NO_COLOR is set.
type Colours bool

func (a *Env) Colours() Colours {
	_, off := os.LookupEnv("NO_COLOR")
	return Colours(OnTerminal(a.Out) && !off)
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

// OnTerminal reports whether w is a terminal.
func OnTerminal(w io.Writer) bool {
	f, ok := w.(*os.File)
	return ok && IsTerminal(f)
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

// WriteReport replaces the file only when the page is whole.
func (a *Env) WriteReport(path string, write func(io.Writer) error) error {
	f, err := os.CreateTemp(filepath.Dir(path), ".report-*")
	if err != nil {
		return fmt.Errorf("cannot write the report: %w", err)
	}
	defer os.Remove(f.Name()) //nolint:errcheck // gone already when all went well
	err = write(f)
	if e := f.Close(); err == nil {
		err = e
	}
	if err == nil {
		err = os.Chmod(f.Name(), 0o644) //nolint:gosec // a report is for everyone to read
	}
	if err == nil {
		err = os.Rename(f.Name(), path)
	}
	if err != nil {
		return fmt.Errorf("cannot write the report: %w", err)
	}
	fmt.Fprintf(a.Err, "report written to %s\n", path)
	return nil
}

// ByteProgress is a bar for what is sent or fetched; -1 = nobody knows how much.
func (a *Env) ByteProgress(what string, size int64) *progressbar.ProgressBar {
	return progressbar.NewOptions64(size,
		progressbar.OptionSetDescription(what), progressbar.OptionSetWriter(a.Err), progressbar.OptionSetVisibility(OnTerminal(a.Err)),
		progressbar.OptionShowBytes(true), progressbar.OptionSetWidth(30), progressbar.OptionThrottle(65*time.Millisecond), progressbar.OptionClearOnFinish())
}

// Progress is a bar on a terminal and silent elsewhere.
func (a *Env) Progress(what string) *progressbar.ProgressBar {
	return progressbar.NewOptions(-1,
		progressbar.OptionSetDescription(what), progressbar.OptionSetWriter(a.Err), progressbar.OptionSetVisibility(OnTerminal(a.Err)),
		progressbar.OptionShowCount(), progressbar.OptionSetWidth(30), progressbar.OptionThrottle(65*time.Millisecond), progressbar.OptionClearOnFinish())
}
