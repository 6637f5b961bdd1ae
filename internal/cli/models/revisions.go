package models

import (
	"cmp"
	"context"
	"fmt"
	"io"
	"slices"
	"strings"

	"github.com/spf13/cobra"

	"github.com/gpupool/gpupool/client"
	"github.com/gpupool/gpupool/client/apitype"
	"github.com/gpupool/gpupool/internal/cli/cmdenv"
	"github.com/gpupool/gpupool/internal/cli/format"
)

func latestRevision(m apitype.Model) (r apitype.ModelHistoryEntry) {
	if n := len(m.History); n > 0 {
		r = m.History[n-1]
	}
	return r
}

func (a *app) modelHistory() *cobra.Command {
	return &cobra.Command{
		Use:   "history NAME",
		Args:  cobra.ExactArgs(1),
		Short: "List a model's last ten revisions",
		Long: `Lists a model's revisions, and marks the one that is served. A revision is untried until an engine
has run it, started once one has passed its health check, proven once one has answered, and failed
if it could not start or answer. -o yaml shows whole definitions.`,
		RunE: cmdenv.Query(a.Env, func(ctx context.Context, api *client.Client, args []string) ([]apitype.ModelHistoryEntry, error) {
			m, err := api.Model(ctx, args[0])
			if err == nil && m.History == nil {
				err = fmt.Errorf("the server shows no revisions of model %s: that takes the operator role, and a server of 0.7.0 or later", m.ID)
			}
			return m.History, err
		}, showHistory),
	}
}

func showHistory(w io.Writer, all []apitype.ModelHistoryEntry, _ bool) {
	var rows [][]string
	for _, r := range all {
		state, created := r.State, "–"
		if r.Serving {
			state += ", serving"
		}
		if !r.Created.IsZero() {
			created = r.Created.Local().Format("01-02 15:04")
		}
		said := slices.DeleteFunc([]string{r.Spec.Image, r.Spec.Source, r.Spec.Adapter}, func(word string) bool { return word == "" })
		rows = append(rows, []string{
			fmt.Sprint(r.Number), state, created, cmp.Or(r.Cause, "–"), cmp.Or(strings.Join(r.Changed, ", "), "–"),
			format.List(append(said, r.Spec.Command...), " ", shellWord),
		})
	}
	format.Table(w, []string{"REVISION", "STATE", "CREATED", "CAUSE", "CHANGED", "DEFINITION"}, rows)
	for _, r := range all {
		if r.Failure != "" {
			format.Table(w, nil, [][]string{{fmt.Sprintf("Revision %d failed: %s", r.Number, r.Failure)}})
		}
	}
}

func (a *app) modelUndo() *cobra.Command {
	var to int
	var wait bool
	c := &cobra.Command{
		Use:   "undo NAME",
		Args:  cobra.ExactArgs(1),
		Short: "Return to an earlier revision of a model",
		Long: `Rolls out an earlier revision under a new number, with its script and configuration file as they
were. Settings that apply at once, such as aliases and --for, stay as they are. Weights are not
kept, so they must still be there, unmodified.`,
		Example: "  gpupool models undo chat --wait\n  gpupool models undo chat --to 3",
	}
	c.RunE = a.WithClient(func(ctx context.Context, api *client.Client, args []string) error {
		if c.Flags().Changed("to") && to < 1 {
			return cmdenv.Usagef("--to: expected a number from gpupool models history, got %d", to)
		}
		before, _ := api.Model(ctx, args[0]) // UndoModel reports any error that matters.
		m, err := api.UndoModel(ctx, args[0], to)
		if err != nil {
			return err
		}
		if latestRevision(m).Number == latestRevision(before).Number {
			return a.reportModel(ctx, api, m, wait, "model "+m.ID+" is unchanged")
		}
		return a.reportRevision(ctx, api, m, wait)
	})
	c.Flags().IntVar(&to, "to", 0, "number of the revision (default: the previous one that has not failed)")
	c.Flags().BoolVar(&wait, "wait", false, "load the model now, and show its output until it is ready")
	return c
}

func (a *app) modelRestart() *cobra.Command {
	var wait bool
	c := &cobra.Command{
		Use:   "restart NAME",
		Args:  cobra.ExactArgs(1),
		Short: "Replace a model's engines without losing requests",
		Long: `Rolls out the model's definition as a new revision: its program, files and secrets are read again,
and its memory is measured anew. The old engine serves until the new one answers.`,
		RunE: a.WithClient(func(ctx context.Context, api *client.Client, args []string) error {
			m, err := api.RestartModel(ctx, args[0])
			if err != nil {
				return err
			}
			return a.reportRevision(ctx, api, m, wait)
		}),
	}
	c.Flags().BoolVar(&wait, "wait", false, "load the model now, and show its output until it is ready")
	return c
}

func (a *app) reportRevision(ctx context.Context, api *client.Client, m apitype.Model, wait bool) error {
	r := latestRevision(m)
	return a.reportModel(ctx, api, m, wait, fmt.Sprintf("model %s: revision %d (%s)", m.ID, r.Number, r.Cause))
}

func (a *app) modelExport() *cobra.Command {
	return &cobra.Command{
		Use:   "export",
		Args:  cobra.NoArgs,
		Short: "Print all models as the models: of a configuration file",
		Long: `Prints each model's source or command and its settings, without any change that has failed.
Secrets are named, and values that look like secrets are left out with a warning.`,
		RunE: a.WithClient(func(ctx context.Context, api *client.Client, _ []string) error {
			export, err := api.ExportModels(ctx)
			if err != nil {
				return err
			}
			for _, warning := range export.Warnings {
				a.PrintErrln("warning:", warning)
			}
			file := map[string]any{"models": export.Models}
			var text strings.Builder
			if err := cmdenv.WriteYAML(&text, file); err != nil {
				return err
			}
			return a.Print(file, func(w io.Writer, _ bool) { fmt.Fprint(w, &text) })
		}),
	}
}
