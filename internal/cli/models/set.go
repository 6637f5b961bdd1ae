package models

import (
	"cmp"
	"context"
	"os"
	"slices"
	"strings"

	"github.com/spf13/cobra"
	"github.com/spf13/pflag"

	"github.com/gpupool/gpupool/client"
	"github.com/gpupool/gpupool/client/apitype"
	"github.com/gpupool/gpupool/internal/cli/cmdenv"
	"github.com/gpupool/gpupool/internal/cli/format"
	"github.com/gpupool/gpupool/internal/core/work"
	"github.com/gpupool/gpupool/internal/models/engine"
	"github.com/gpupool/gpupool/internal/models/modelfile"
)

func (a *app) modelSet() *cobra.Command {
	var flags modelFlags
	var unset []string
	c := &cobra.Command{
		Use:   "set NAME [SOURCE [-- FLAG...] | -- COMMAND [ARG...]]",
		Short: "Change some settings of a model and keep the others",
		Args:  cobra.MinimumNArgs(1),
		Long: `Changes only what is named. --env, --secret, --param and --preset change single entries; other
lists, such as --for and --alias, are replaced. SOURCE replaces the weights in the command;
another architecture gets a new command, as in models add.
The old engine serves until the new one answers, and stays if that fails.
A model that does not exist yet is added.`,
		Example: `  gpupool models set chat --parallel 16 --ttl 30m
  gpupool models set chat --unset for,env
  gpupool models set chat ./checkpoint-2000 --wait
  gpupool models set chat --wait -- vllm serve Qwen/Qwen3-14B --port '$PORT'`,
	}
	c.RunE = a.WithClient(func(ctx context.Context, api *client.Client, args []string) error {
		before, lookupErr := api.Model(ctx, args[0]) // The error is checked after the flags.
		if before.Spec != nil && !c.Flags().Changed("image") && !slices.Contains(unset, "image") {
			flags.spec.Image = before.Spec.Image // With an image, parse leaves the command's paths unresolved.
		}
		from, err := newSource(args, c.ArgsLenAtDash())
		if err != nil {
			return err
		}
		given, flagErr := flags.parse(args)
		if flagErr == nil && from != (source{}) && before.Spec != nil {
			flagErr = a.setSource(ctx, api, c.LocalNonPersistentFlags(), before, &given, unset, from)
		} else if flagErr == nil {
			flagErr = a.resolveSource(ctx, api, &given, cmp.Or(from, flags.hubAdapter()))
		}
		switch {
		case flagErr != nil:
			return flagErr
		case cmdenv.IsNotFound(lookupErr) && (len(given.Command) > 0 || given.Base+given.Source != ""): // Add a new model or adapter.
			if err := finishModelSpec(&given); err != nil {
				return err
			}
			return a.addModel(ctx, api, given, flags.wait)
		case lookupErr != nil:
			return lookupErr
		}
		update, err := modelUpdate(c.LocalNonPersistentFlags(), before, given, unset)
		if err != nil {
			return err
		}
		if from != (source{}) {
			update.Fields = append(update.Fields, "engine", "env", "gpus", "volumes", "command")
		}
		if given.Source != "" {
			update.Fields = append(update.Fields, "source")
		}
		m, err := api.UpdateModel(ctx, before.ID, update)
		if err != nil {
			return err
		}
		headline := "model " + m.ID + " is unchanged"
		if before.Spec != nil && m.Spec != nil && len(m.Spec.Diff(*before.Spec)) > 0 {
			headline = "model " + m.ID + ": changed " + strings.Join(m.Spec.Diff(*before.Spec), ", ")
		} else if m.Revision != nil {
			headline = "model " + m.ID + " has a new revision"
		}
		return a.reportModel(ctx, api, m, flags.wait, headline)
	})
	flags.register(c.Flags())
	c.Flags().StringSliceVar(&unset, "unset", nil, "flags to return to their defaults, such as for or ttl")
	return c
}

// newSource returns the source in NAME SOURCE [-- FLAG...], or the zero value. A name alone is never one.
func newSource(args []string, dash int) (from source, err error) {
	if dash == 2 || dash < 0 && len(args) == 2 {
		from, _, err = splitSource(args, dash)
	}
	return from, err
}

// setSource fills in the command for a model's new source. It is chosen for the settings that the model keeps, such as its
// pool and size.
func (a *app) setSource(ctx context.Context, api *client.Client, flags *pflag.FlagSet, before apitype.Model,
	given *apitype.ModelSpec, unset []string, from source,
) error {
	update, err := modelUpdate(flags, before, *given, unset)
	if err != nil {
		return err
	}
	next, _ := update.Apply(*before.Spec) // modelUpdate names only known fields.
	a.PrintErrln("replaces:", cmp.Or(before.Spec.Source, format.List(before.Spec.Command, " ", shellWord)))
	if !flags.Changed("engine") && next.Image == before.Spec.Image {
		from.replaces = before.Spec
	}
	err = a.resolveSource(ctx, api, &next, from)
	given.Engine, given.Command, given.Env, given.GPUs = next.Engine, next.Command, next.Env, next.GPUs
	given.Volumes, given.Source = next.Volumes, next.Source
	if given.Source != "" && before.Spec.Source != "" && len(given.Command) == 0 { // It keeps its flags.
		given.Command = before.Spec.Command
	}
	return err
}

// withWeights returns a model's command with other weights of the same shape, such as a new checkpoint, for which its
// options still hold. It returns nil for any others.
func withWeights(spec *apitype.ModelSpec, files modelfile.Info) []string {
	if spec == nil {
		return nil
	}
	kind, _ := engine.Find(cmp.Or(spec.Engine, engine.Detect(spec.Command))) // The server has checked it.
	o := kind.Options(spec.Command, spec.Env)
	old, _ := modelfile.Read(o.Source, o.Revision, append(os.Environ(), spec.Env...)) // Files that are gone match nothing.
	i := slices.Index(spec.Command, o.Source)
	if i < 0 || old.Architecture != files.Architecture || old.Layers != files.Layers || old.Heads != files.Heads || old.Projector != files.Projector {
		return nil
	}
	return slices.Replace(slices.Clone(spec.Command), i, i+1, files.Path)
}

// modelUpdate lists the fields that the flags change, and merges single entries into the present ones.
// For example, --env B=2 on a model with A=1 gives Fields ["env"] and Env [A=1 B=2]. With --unset env as well, Env is
// [B=2].
func modelUpdate(flags *pflag.FlagSet, before apitype.Model, given apitype.ModelSpec, unset []string) (u apitype.ModelUpdate, err error) {
	isSetting := func(name string) bool {
		return flags.Lookup(name) != nil && name != "wait" && name != "unset" && name != "help"
	}
	for _, name := range unset {
		name = strings.TrimLeft(name, "-")
		if !isSetting(name) {
			return u, cmdenv.Usagef("--unset: expected the name of a flag of models set, such as for or ttl, got %q", name)
		}
		u.Fields = append(u.Fields, modelField(name))
	}
	var old apitype.ModelSpec
	if before.Spec != nil {
		old = *before.Spec
	}
	if old, err = u.Apply(old); err != nil { // This clears the fields of --unset.
		return u, err
	}
	if flags.Changed("user") && given.User != before.RunsAs { // Paths from the first user's shell would run that user's programs.
		old.Env = slices.DeleteFunc(slices.Clone(old.Env), func(e string) bool { return len(engine.ShellEnv([]string{e})) > 0 && strings.Contains(e, "=/") })
		u.Fields = append(u.Fields, "env")
	}
	flags.VisitAll(func(f *pflag.Flag) {
		if f.Changed && isSetting(f.Name) {
			u.Fields = append(u.Fields, modelField(f.Name))
		}
	})
	if slices.Contains(u.Fields, "copies") && given.MinCopies != old.MinCopies { // An older server lacks the field.
		u.Fields = append(u.Fields, "min_copies")
	}
	u.Spec = given
	u.Spec.Name = before.ID
	if len(given.Command) > 0 {
		u.Fields = append(u.Fields, "command")
	}
	if given.Dir != "" { // ResolvePaths may set Dir even without --dir.
		u.Fields = append(u.Fields, "dir")
	}
	// Each preset's name becomes an alias, so the aliases change too. Start from the existing ones.
	if len(given.Presets) > 0 && !slices.Contains(u.Fields, "aliases") {
		u.Fields = append(u.Fields, "aliases")
		u.Spec.Aliases = old.Aliases
	}
	aliasPresets(&u.Spec)
	u.Spec.Env = mergeEntries(old.Env, given.Env, func(entry string) (string, string) {
		name, value, _ := strings.Cut(entry, "=")
		return name, value
	})
	u.Spec.Secrets = mergeEntries(old.Secrets, given.Secrets, work.SplitSecret)
	u.Spec.SetParams = merged(old.SetParams, given.SetParams)
	u.Spec.Presets = mergedPresets(old.Presets, given.Presets)
	if len(u.Fields) == 0 {
		return u, cmdenv.Usagef("nothing to change: give a flag or a command")
	}
	return u, nil
}

// mergeEntries replaces the entries that set the same variable, and appends the others.
func mergeEntries(entries, update []string, split func(string) (variable, value string)) []string {
	entries = slices.Clone(entries)
	for _, entry := range update {
		variable, _ := split(entry)
		i := slices.IndexFunc(entries, func(old string) bool {
			other, _ := split(old)
			return other == variable
		})
		if i < 0 {
			entries = append(entries, entry)
		} else {
			entries[i] = entry
		}
	}
	return entries
}
