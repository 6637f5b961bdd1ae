// Package lab is the commands that measure and simulate: lab, assess and loadtest. Their costs are
// those of the experiments in internal/lab.
package lab

import (
	"errors"
	"fmt"
	"io"
	"os"
	"strings"

	"github.com/gpupool/gpupool/internal/cli/base"
	"github.com/gpupool/gpupool/internal/cli/format"
	"github.com/gpupool/gpupool/internal/lab/bench"
	"github.com/gpupool/gpupool/internal/lab/htmlreport"
	"github.com/spf13/cobra"
)

// app holds the commands of this package.
type app struct{ *base.Env }

// Commands returns the commands that measure and simulate.
func Commands(env *base.Env) []*cobra.Command {
	a := &app{env}
	bench := a.benchCmd()
	bench.AddCommand(a.benchSimulateCmd())
	return append(base.Hidden(a.simulateCmd(), a.planCmd(), a.stormCmd(), bench), a.labCmd(), a.assessCmd(), a.loadtestCmd())
}

// finding is what a simulation, an experiment or an assessment found; wide, with more columns.
type finding interface {
	Page(wide bool) htmlreport.Page
}

// measure runs something under a progress bar and shows what it found; also as a page in the file report, if one is named.
func (a *app) measure(what, report string, run func(progress func(done, total int)) (finding, error)) error {
	if report != "" { // better refused now than after the run
		if err := writable(report); err != nil {
			return err
		}
	}
	bar := a.Progress(what)
	r, err := run(func(done, total int) {
		bar.ChangeMax(total)
		_ = bar.Set(done)
	})
	_ = bar.Exit()
	if unusable, ok := errors.AsType[*bench.OptionError](err); ok {
		return base.Usage(unusable)
	}
	if err != nil {
		return err
	}
	if report != "" {
		if err := a.WriteReport(report, r.Page(true).Write); err != nil {
			return err
		}
	}
	return a.show(r)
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
