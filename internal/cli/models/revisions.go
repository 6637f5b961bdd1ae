package models

import (
	"cmp"
	"context"
	"encoding/json"
	"fmt"
	"io"
	"path/filepath"
	"slices"
	"strings"

	"github.com/spf13/cobra"

	"github.com/gpupool/gpupool/client"
	"github.com/gpupool/gpupool/client/apitype"
	"github.com/gpupool/gpupool/internal/cli/cmdenv"
	"github.com/gpupool/gpupool/internal/cli/format"
	"github.com/gpupool/gpupool/internal/models/engine"
	"github.com/gpupool/gpupool/internal/models/hub"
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
		Long: `Lists a model's revisions, and marks the one that serves and the one that comes next.
A revision is untried until an engine has run it, started once one has passed its health check,
proven once one has answered, and failed if it could not start or answer.
-o yaml shows whole definitions.`,
		RunE: cmdenv.Query(a.Env, func(ctx context.Context, api *client.Client, args []string) ([]apitype.ModelHistoryEntry, error) {
			m, err := api.Model(ctx, args[0])
			if err == nil && m.History == nil {
				err = fmt.Errorf("the server shows no revisions of model %s: that takes the operator role", m.ID)
			}
			return m.History, err
		}, showHistory),
	}
}

func showHistory(w io.Writer, all []apitype.ModelHistoryEntry, _ bool) {
	var rows [][]string
	hasUses := slices.ContainsFunc(all, func(r apitype.ModelHistoryEntry) bool { return r.Use != "" }) // An older server sends none.
	for _, r := range all {
		state, created := r.State, "–"
		if !hasUses && r.Serving && r.State != "untried" {
			r.Use = apitype.UseServing
		}
		if r.Use != "" {
			state += ", " + r.Use
		}
		if r.Spec.IsSelector() { // No engine will ever try it.
			state = "serving"
		}
		if !r.Created.IsZero() {
			created = r.Created.Local().Format("01-02 15:04")
		}
		source := r.Spec.Source
		if from, onHub := hub.ParseSource(source, nil); onHub && r.Commit != "" {
			from.Revision = r.Commit[:min(len(r.Commit), 12)]
			source = from.String()
		}
		said := slices.DeleteFunc([]string{r.Spec.Image, source, r.Spec.Adapter, r.Spec.URL, strings.Join(r.Spec.Targets, ",")}, func(word string) bool { return word == "" })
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
		Short: "Revert the last change of a model",
		Long: `Reverts your last add or set, whatever it changed, and prints what is different now. Repeat it to go
further back, for up to ten changes. An earlier revision is rolled out under a new number, with its
script and configuration file as they were. Its weights must be unmodified, or come from the hub.

--to selects a revision, and leaves the settings that apply at once, such as aliases and --for.`,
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
		changes := describeChanges(before, m, "its earlier content")
		switch {
		case latestRevision(m).Number != latestRevision(before).Number:
			return a.reportRevision(ctx, api, m, wait, changes...)
		case changes == nil:
			return a.reportModel(ctx, api, m, wait, "model "+m.ID+" is unchanged")
		}
		return a.reportModel(ctx, api, m, wait, append([]string{"model " + m.ID + ": reverted its last change"}, changes...)...)
	})
	c.Flags().IntVar(&to, "to", 0, "number of the revision (default: revert the last change)")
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

func (a *app) reportRevision(ctx context.Context, api *client.Client, m apitype.Model, wait bool, changes ...string) error {
	r := latestRevision(m)
	return a.reportModel(ctx, api, m, wait, append([]string{fmt.Sprintf("model %s: revision %d (%s)", m.ID, r.Number, r.Cause)}, changes...)...)
}

// describeChanges returns a line for each setting or file in which a model differs from what it was. content says
// what such a file has now.
func describeChanges(before, after apitype.Model, content string) (lines []string) {
	was, is := latestRevision(before), latestRevision(after)
	fields := is.Spec.Diff(was.Spec)
	was.Spec.Env, is.Spec.Env = changedVariables(was.Spec.Env, is.Spec.Env), changedVariables(is.Spec.Env, was.Spec.Env)
	was.Spec.Command, is.Spec.Command = withChosenContext(before, was.Spec, is.Spec), withChosenContext(after, is.Spec, was.Spec)
	for _, field := range fields {
		if field != "source_path" && fieldText(was.Spec, field) != fieldText(is.Spec, field) {
			lines = append(lines, fmt.Sprintf("  %s: %s → %s", field, fieldText(was.Spec, field), fieldText(is.Spec, field)))
		}
	}
	if was.Commit != is.Commit && was.Commit != "" && is.Commit != "" {
		lines = append(lines, fmt.Sprintf("  commit: %.12s → %.12s", was.Commit, is.Commit))
	}
	for _, path := range is.Changed {
		if filepath.IsAbs(path) && is.Number != was.Number {
			lines = append(lines, "  "+format.Printable(path)+": "+content)
		}
	}
	return lines
}

// changedVariables returns the user's entries of env that other lacks.
func changedVariables(env, other []string) []string {
	return slices.DeleteFunc(engine.WithoutContextNotes(env), func(entry string) bool { return slices.Contains(other, entry) })
}

// fieldText formats the value of a spec's field, which is named by its JSON key.
func fieldText(spec apitype.ModelSpec, field string) string {
	var fields map[string]json.RawMessage
	encoded, _ := json.Marshal(spec) // It was decoded from JSON.
	_ = json.Unmarshal(encoded, &fields)
	var words []string
	switch {
	case fields[field] == nil:
	case json.Unmarshal(fields[field], &words) != nil:
		return format.Printable(strings.Trim(string(fields[field]), `"`))
	case len(words) > 0:
		return format.Printable(format.List(words, " ", shellWord))
	}
	return "(none)"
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
