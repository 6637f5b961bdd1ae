package models

import (
	"cmp"
	"context"
	"fmt"
	"io"
	"maps"
	"os"
	"path/filepath"
	"slices"
	"strconv"
	"strings"

	"github.com/spf13/cobra"

	"github.com/gpupool/gpupool/client"
	"github.com/gpupool/gpupool/client/apitype"
	"github.com/gpupool/gpupool/internal/cli/cmdenv"
	"github.com/gpupool/gpupool/internal/cli/format"
	"github.com/gpupool/gpupool/internal/cli/llamaswap"
	"github.com/gpupool/gpupool/internal/input"
	"github.com/gpupool/gpupool/internal/models/engine"
)

// importFlags are the flags of models import.
type importFlags struct {
	dryRun          bool
	dir, pool, user string
	tenants         []string
}

// importResult is the output of models import.
type importResult struct {
	DryRun bool             `json:"dry_run"`
	Models []importedModel  `json:"models"`
	Notes  []llamaswap.Note `json:"notes"`
}

type importedModel struct {
	Name     string             `json:"name"`
	Result   string             `json:"result"`            // added, updated, unchanged or failed
	Changed  []string           `json:"changed,omitempty"` // the fields that were updated
	Error    string             `json:"error,omitempty"`
	Warnings []string           `json:"warnings,omitempty"`
	Spec     *apitype.ModelSpec `json:"spec,omitempty"`
}

func (a *app) modelImport() *cobra.Command {
	var flags importFlags
	c := &cobra.Command{
		Use:   "import FILE",
		Short: "Add the models of a llama-swap configuration",
		Args:  cobra.ExactArgs(1),
		Long: `Adds each model of a llama-swap configuration with its command, macros, aliases, environment, TTL,
health path and request filters, and its selectors. It lists every setting that was dropped or
changed. With --for, the models of its peers become remote models, and their keys become secrets.

Importing again updates the models that differ from the file. It keeps what the file cannot
express, such as their tenants, and removes nothing. ${env.NAME} comes from this shell.
If a model cannot be imported, the others still are, and the exit code is 1.`,
		Example: `  gpupool models import llama-swap.yaml --dry-run
  gpupool models import llama-swap.yaml --for research`,
		RunE: func(c *cobra.Command, args []string) error {
			result, err := a.importModels(c.Context(), args[0], flags)
			if err != nil {
				return err
			}
			if err := a.Print(result, func(w io.Writer, wide bool) { result.write(w, wide, a.TableWidth()) }); err != nil {
				return err
			}
			if slices.ContainsFunc(result.Models, func(m importedModel) bool { return m.Error != "" }) {
				return cmdenv.Exit(cmdenv.ExitFailure)
			}
			return nil
		},
	}
	f := c.Flags()
	f.BoolVar(&flags.dryRun, "dry-run", false, "show what would be imported, and change nothing")
	f.StringVar(&flags.dir, "dir", "", "directory of relative paths in the commands (default: that of FILE)")
	f.StringVar(&flags.pool, "pool", "", "pool to run in (default: the first)")
	f.StringVar(&flags.user, "user", "", "Unix user of the engines (default: as for models add)")
	f.StringSliceVar(&flags.tenants, "for", nil, "tenants that may use the models (default: all)")
	return c
}

func (a *app) importModels(ctx context.Context, path string, flags importFlags) (*importResult, error) {
	b, err := input.ReadFile(path)
	if err != nil {
		return nil, err
	}
	options := llamaswap.Options{LookupEnv: os.LookupEnv}
	options.Dir, err = importDir(path, flags.dir)
	if err != nil {
		return nil, err
	}
	api, serverErr := a.Connect()
	if serverErr == nil {
		options.MaxGPUs, serverErr = largestHostGPUs(ctx, api, flags.pool)
	}
	options.TenantsOf = func(name string) []string {
		if len(flags.tenants) == 0 && serverErr == nil {
			if stored, err := api.Model(ctx, name); err == nil && stored.Spec != nil && stored.Spec.IsRemote() {
				return stored.Spec.Tenants
			}
		}
		return flags.tenants
	}
	config, parseErr := llamaswap.Parse(path, b, options)
	switch {
	case parseErr != nil:
		return nil, parseErr
	case serverErr != nil && !flags.dryRun:
		return nil, serverErr
	case serverErr != nil: // A dry run works without a server.
		a.PrintErrln("note: not compared with the server's models:", serverErr)
		api = nil
	}
	result := &importResult{DryRun: flags.dryRun, Notes: append([]llamaswap.Note{}, config.Notes...)}
	var shellEnv []string
	if api != nil {
		host, err := api.ModelHost(ctx, flags.pool)
		if err != nil && !flags.dryRun { // A dry run needs no operator.
			return nil, err
		}
		if isThisHost(host) {
			shellEnv = engine.ShellEnv(os.Environ())
		}
	}
	for _, m := range config.Models {
		if !m.Spec.IsRemote() {
			m.Spec.Tenants = flags.tenants
		}
		if m.Spec.NeedsEngine() {
			m.Spec.Pool = flags.pool
			m.Spec.User = flags.user
			m.Spec.Env = slices.Concat(shellEnv, m.Spec.Env)
			if advice := traceScript(&m.Spec); advice != "" {
				result.Notes = append(result.Notes, llamaswap.Note{Setting: "cmd", Models: []string{m.Spec.Name}, Message: advice})
			}
		}
		result.Models = append(result.Models, importModel(ctx, api, m, flags.dryRun))
	}
	// Retry the failures once. If an alias moved to a model that comes earlier in the file, it became free only when
	// its previous owner was updated.
	for i, m := range config.Models {
		if result.Models[i].Error != "" {
			result.dropFailedPeers(&m.Spec, config.Models)
			result.Models[i] = importModel(ctx, api, m, flags.dryRun)
		}
	}
	return result, ctx.Err()
}

// dropFailedPeers takes the peers' models that could not be imported out of a selector that has other targets. A peer that is down
// must not cost the clients a name for the models here.
func (r *importResult) dropFailedPeers(selector *apitype.ModelSpec, all []*llamaswap.Model) {
	for i, m := range all {
		if !m.Spec.IsRemote() || r.Models[i].Error == "" {
			continue
		}
		for _, name := range append([]string{m.Spec.Name}, m.Spec.Aliases...) {
			if at := slices.Index(selector.Targets, name); at >= 0 && len(selector.Targets) > 1 {
				selector.Targets = slices.Delete(selector.Targets, at, at+1)
				r.Notes = append(r.Notes, llamaswap.Note{
					Setting: "selectors." + selector.Name, Message: "dropped the target " + name + ", which has failed: import again once that is fixed",
				})
			}
		}
	}
}

// importDir returns the directory that llama-swap is assumed to have run in.
func importDir(path, flag string) (string, error) {
	if flag != "" {
		if info, err := os.Stat(flag); err != nil || !info.IsDir() {
			return "", cmdenv.Usagef("--dir %s is not a directory", flag)
		}
		return filepath.Abs(flag)
	}
	if info, err := os.Stat(path); err != nil || !info.Mode().IsRegular() || strings.HasPrefix(path, "/dev/") {
		return os.Getwd() // Input such as a pipe or /dev/stdin has no directory of its own.
	}
	return filepath.Abs(filepath.Dir(path))
}

// importModel adds or updates one model. In a dry run api may be nil.
func importModel(ctx context.Context, api *client.Client, m *llamaswap.Model, dryRun bool) importedModel {
	out := importedModel{Name: m.Spec.Name, Result: "added", Spec: &m.Spec}
	err := m.Err
	if err == nil && api != nil {
		err = out.apply(ctx, api, m, dryRun)
	}
	if err != nil {
		return importedModel{Name: m.Spec.Name, Result: "failed", Error: err.Error()}
	}
	return out
}

func (out *importedModel) apply(ctx context.Context, api *client.Client, m *llamaswap.Model, dryRun bool) error {
	stored, err := api.Model(ctx, m.Spec.Name)
	if err != nil && !cmdenv.IsNotFound(err) {
		return err
	}
	update := apitype.ModelUpdate{Spec: m.Spec, Fields: m.Fields()}
	if stored.Spec != nil && stored.Spec.Name == m.Spec.Name { // The lookup may have matched another model's alias.
		merged, err := update.Apply(*stored.Spec)
		if err != nil {
			return err
		}
		out.Result = "updated"
		out.Spec = &merged
		out.Changed = merged.Diff(*stored.Spec)
		if len(out.Changed) == 0 {
			out.Result = "unchanged"
		}
	}
	if m.Key != "" && !dryRun {
		if err := api.PutSecret(ctx, "models", m.Spec.Secrets[0], m.Key); err != nil {
			return err
		}
	}
	switch {
	case dryRun || out.Result == "unchanged":
		return nil
	case out.Result == "updated":
		for _, alias := range m.Spec.Aliases { // An update would take it, perhaps from a model that is not in the file.
			if owner, err := api.Model(ctx, alias); err == nil && owner.ID != m.Spec.Name {
				return fmt.Errorf("%q already names model %s: give another name or alias", alias, owner.ID)
			}
		}
		stored, err = api.UpdateModel(ctx, m.Spec.Name, update)
	default:
		stored, err = api.PutModel(ctx, m.Spec)
	}
	if err != nil {
		return err
	}
	if stored.Fit != nil {
		out.Warnings = stored.Fit.Warnings
	}
	if m.Preload {
		if _, err := api.LoadModel(ctx, m.Spec.Name); err != nil {
			out.Warnings = append(out.Warnings, "not preloaded: "+err.Error())
		}
	}
	return nil
}

func (r *importResult) write(w io.Writer, wide bool, width int) {
	head := []string{"MODEL", "RESULT", "ALIASES", "TTL"}
	if wide || r.DryRun {
		head = append(head, "COMMAND")
	}
	var rows [][]string
	var problems, notes []string
	warned := map[string][]string{} // the models of each warning
	for _, m := range r.Models {
		row := []string{m.Name, m.Result, "", "", ""}
		if len(m.Changed) > 0 {
			row[1] += " (" + strings.Join(m.Changed, ", ") + ")"
		}
		if m.Spec != nil {
			row[2] = strings.Join(m.Spec.Aliases, ", ")
			row[3] = m.Spec.TTL
			row[4] = cmp.Or(quoteWords(m.Spec.Command), "--targets "+strings.Join(m.Spec.Targets, ","))
			if m.Spec.IsRemote() {
				row[4] = "--url " + m.Spec.URL
			}
		}
		rows = append(rows, row[:len(head)])
		if m.Error != "" {
			problems = append(problems, m.Name+": "+m.Error)
		}
		for _, warning := range m.Warnings {
			warned[warning] = append(warned[warning], m.Name)
		}
	}
	for _, warning := range slices.Sorted(maps.Keys(warned)) {
		problems = append(problems, strings.Join(warned[warning], ", ")+": warning: "+warning)
	}
	for _, n := range r.Notes {
		if len(n.Models) > 0 {
			n.Setting += " (" + strings.Join(n.Models, ", ") + ")"
		}
		notes = append(notes, n.Setting+": "+n.Message)
	}
	format.FitTable(w, width, head, rows)
	writeIndented(w, "Dropped or changed:", notes)
	writeIndented(w, "Problems:", problems)
	if r.DryRun {
		fmt.Fprintln(w, "\nDry run: nothing was changed, and the server has not checked the programs and files.")
	}
}

func writeIndented(w io.Writer, title string, lines []string) {
	if len(lines) > 0 {
		fmt.Fprintf(w, "\n%s\n", title)
	}
	for _, line := range lines {
		fmt.Fprintln(w, " ", format.Printable(line))
	}
}

// quoteWords joins a command's arguments for display, quoting those that are empty or contain spaces or quotes.
func quoteWords(words []string) string {
	return format.List(words, " ", func(word string) string {
		if word == "" || strings.ContainsAny(word, " \t\n\"'") {
			return strconv.Quote(word)
		}
		return word
	})
}
