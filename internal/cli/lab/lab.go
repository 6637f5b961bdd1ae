// Package lab is the commands that measure and simulate: lab, assess and loadtest. Their costs are
// those of the experiments in internal/lab.
package lab

import (
	"context"
	"errors"
	"fmt"
	"io"
	"os"
	"strings"

	"github.com/spf13/cobra"

	"github.com/gpupool/gpupool/internal/cli/cmdenv"
	"github.com/gpupool/gpupool/internal/cli/format"
	"github.com/gpupool/gpupool/internal/lab/bench"
	"github.com/gpupool/gpupool/internal/lab/htmlreport"
)

// app holds the commands of this package.
type app struct{ *cmdenv.Env }

// Commands returns the commands that measure and simulate.
func Commands(env *cmdenv.Env) []*cobra.Command {
	a := &app{env}
	bench := a.benchCmd()
	bench.AddCommand(a.benchSimulateCmd())
	return append(cmdenv.Hidden(a.simulateCmd(), a.planCmd(), a.stormCmd(), bench), a.labCmd(), a.assessCmd(), a.loadtestCmd())
}

// finding is the result of a simulation, an experiment or an assessment.
type finding interface {
	Page(wide bool) htmlreport.Page
}

// progressFunc is told how far an experiment is.
type progressFunc = func(done, total int)

// experiment makes c run an experiment with the options at o, and adds --report. progress is the
// field of those options that reports to the progress bar.
func experiment[O any, F finding](a *app, c *cobra.Command, o *O, progress *progressFunc, run func(context.Context, O) (F, error)) {
	report := reportFlag(c)
	c.RunE = func(c *cobra.Command, _ []string) error {
		return a.measure(c.Name(), *report, progress, func() (finding, error) { return run(c.Context(), *o) })
	}
}

func reportFlag(c *cobra.Command) *string {
	return c.Flags().String("report", "", "write an HTML report to this file")
}

// measure runs something under a progress bar, whose function it stores in progress. It prints the
// finding, writes it to the file report if one is named, and exits with 1 if it has a verdict that is bad.
func (a *app) measure(what, report string, progress *progressFunc, run func() (finding, error)) error {
	if report != "" { // Fail now rather than after the run.
		if err := writable(report); err != nil {
			return err
		}
	}
	bar := a.Progress(what)
	*progress = func(done, total int) {
		bar.ChangeMax(total)
		_ = bar.Set(done)
	}
	r, err := run()
	_ = bar.Exit()
	if unusable, ok := errors.AsType[*bench.OptionError](err); ok {
		return cmdenv.Usage(unusable)
	}
	if err != nil {
		return err
	}
	if report != "" {
		if err := a.WriteReport(report, r.Page(true).Write); err != nil {
			return err
		}
	}
	if err := a.show(r); err != nil {
		return err
	}
	if verdict, ok := r.(interface{ Passed() bool }); ok && !verdict.Passed() {
		return cmdenv.Exit(cmdenv.ExitFailure)
	}
	return nil
}

// show prints what was found.
func (a *app) show(f finding) error {
	return a.Print(f, func(w io.Writer, wide bool) { pageText(w, f.Page(wide)) })
}

// pageText writes a page without its plots.
func pageText(w io.Writer, p htmlreport.Page) {
	fmt.Fprintln(w, p.Title)
	for _, s := range p.Intro {
		fmt.Fprintln(w, s)
	}
	for _, s := range p.Sections {
		if len(s.Rows) == 0 {
			continue
		}
		fmt.Fprintln(w)
		if s.Title != "" {
			fmt.Fprintln(w, s.Title)
		}
		head := make([]string, len(s.Head))
		for i, x := range s.Head {
			head[i] = strings.ToUpper(x)
		}
		format.Table(w, head, s.Rows)
		for _, x := range s.After {
			fmt.Fprintln(w, x)
		}
	}
	if len(p.Notes) > 0 {
		fmt.Fprintln(w)
	}
	for _, n := range p.Notes {
		fmt.Fprintf(w, "note: %s\n", n)
	}
}

func writable(path string) error {
	f, err := os.OpenFile(path, os.O_WRONLY|os.O_CREATE, 0o644) //nolint:gosec // a report is for everyone to read
	if err != nil {
		return fmt.Errorf("cannot write the report: %w", err)
	}
	return f.Close()
}
