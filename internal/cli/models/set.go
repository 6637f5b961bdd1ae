package models

import (
	"cmp"
	"context"
	"fmt"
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
)

func (a *app) modelSet() *cobra.Command {
	var flags modelFlags
	var unset []string
	c := &cobra.Command{
		Use:   "set NAME [[SOURCE] [-- FLAG...] | -- COMMAND [ARG...]]",
		Short: "Change some settings of a model and keep the others",
		Args:  cobra.MinimumNArgs(1),
		Long: `Changes only what is named. --env, --secret, --default, --param and --preset change single entries;
other lists, such as --for and --split, are replaced. An alias of another model moves to this one.
SOURCE replaces the weights. Each FLAG is added to the engine's command, or changed there.
If the last change failed, this one starts from the last revision that worked.
The old engine serves until the new one answers, and stays if that fails.
A model that does not exist yet is added.`,
		Example: `  gpupool models set chat --parallel 16 --ttl 30m
  gpupool models set chat --unset for,env,max-model-len
  gpupool models set chat --wait -- --max-model-len 16384
  gpupool models set chat ./checkpoint-2000 --wait
  gpupool models set chat --wait -- vllm serve Qwen/Qwen3-14B --port '$PORT'`,
	}
	c.RunE = a.WithClient(func(ctx context.Context, api *client.Client, args []string) error {
		defer a.endHold()
		return a.setModel(ctx, api, c, &flags, unset, args)
	})
	flags.register(c)
	c.Annotations[cmdenv.MainFlags] += " unset"
	c.Flags().StringSliceVar(&unset, "unset", nil, "flags to return to their defaults, such as for or ttl, or to remove from the engine's command")
	return c
}

func (a *app) setModel(ctx context.Context, api *client.Client, c *cobra.Command, flags *modelFlags, unset, args []string) error {
	before, lookupErr := api.Model(ctx, args[0]) // The error is checked after the flags.
	old, named := before.Definition, c.LocalNonPersistentFlags()
	if old != nil && !named.Changed("image") && !slices.Contains(unset, "image") {
		flags.spec.Image = old.Image // With an image, parse leaves the command's paths unresolved.
	}
	from, err := newSource(args, c.ArgsLenAtDash())
	if err != nil {
		return err
	}
	given, err := flags.parse(args)
	if err == nil && (old == nil || from == source{}) {
		err = a.resolveSource(ctx, api, &given, cmp.Or(from, flags.hubAdapter()))
	}
	onlyFlags := given.Source == "" && strings.HasPrefix(cmp.Or(given.Command...), "-")
	switch {
	case err != nil:
		return err
	case cmdenv.IsNotFound(lookupErr) && !onlyFlags && (len(given.Command) > 0 || given.Base+given.Source+given.URL != "" || given.IsSelector()): // Add it.
		if err := finishModelSpec(&given); err != nil {
			return err
		}
		return a.addModel(ctx, api, given, flags.wait)
	case lookupErr != nil:
		return lookupErr
	}
	edited, unset := withoutEngineFlags(named, before, unset)
	update, err := modelUpdate(named, edited, given, unset)
	if err == nil && old != nil {
		err = a.editCommand(ctx, api, edited, &update, from)
	}
	if err != nil {
		return err
	}
	if editContext(before, &update) { // That option is then no leftover of an earlier change.
		given.Command = append(slices.Clip(given.Command), kindOf(before).ContextOption)
	}
	notes := aliasMoves(ctx, api, before.ID, given.Aliases)
	m, err := api.UpdateModel(ctx, before.ID, update)
	a.endHold()
	if err == nil {
		m, err = raiseSavedContext(ctx, api, m, given.ContextLength)
	}
	if err != nil {
		return err
	}
	if onlyFlags && m.Spec != nil {
		a.PrintErrln("command:", format.List(m.Spec.Command, " ", shellWord))
	}
	if m.Spec != nil && before.Spec != nil && cmp.Or(m.Spec.Command...) != cmp.Or(before.Spec.Command...) { // It has another program.
		if host, err := api.ModelHost(ctx, m.Spec.Pool); err == nil { // The change is made, so only the advice is lost.
			a.adviseOnEngine(a.Err, host, *m.Spec)
		}
	}
	a.PrintErrf("%s%s%s", notes, lostAliasesNote(before.Spec, m.Spec), carryOverNote(before, m, given.Command, update.Fields))
	lines := slices.Concat([]string{changeHeadline(before, m)}, describeChanges(before, m, "its new content"), contextLines(before, m, given.ContextLength))
	return a.reportModel(ctx, api, m, flags.wait, changeLines(before, m, lines...)...)
}

// engineFlags stands in --unset for the flags that withoutEngineFlags has removed. No flag can have this name.
const engineFlags = "\x00"

// withoutEngineFlags removes the flags that --unset names from a model's command, and returns the other names. Where
// models set has a flag of the same name, the engine's is meant only if the name has its dashes.
func withoutEngineFlags(own *pflag.FlagSet, m apitype.Model, unset []string) (_ apitype.Model, rest []string) {
	if m.Definition == nil {
		return m, unset
	}
	m.Definition = new(*m.Definition)
	for _, name := range unset {
		if command, found := kindOf(m).WithoutFlag(m.Definition.Command, name); found && own.Lookup(name) == nil {
			m.Definition.Command, name = command, engineFlags
		}
		rest = append(rest, name)
	}
	return m, rest
}

// aliasMoves returns a note for each alias that another model has now.
func aliasMoves(ctx context.Context, api *client.Client, model string, aliases []string) (notes string) {
	for _, alias := range aliases {
		if owner, err := api.Model(ctx, alias); err == nil && owner.ID != model {
			notes += fmt.Sprintf("note: the alias %s has moved from model %s\n", alias, owner.ID)
		}
	}
	return notes
}

// lostAliasesNote names the aliases that new ones have replaced, since their clients get 404 from now on.
func lostAliasesNote(before, after *apitype.ModelSpec) string {
	if before == nil || after == nil || len(after.Aliases) == 0 {
		return ""
	}
	lost := slices.DeleteFunc(slices.Clone(before.Aliases), func(alias string) bool { return slices.Contains(after.Aliases, alias) })
	if len(lost) == 0 {
		return ""
	}
	return fmt.Sprintf("note: model %s no longer answers to %s, because --alias replaces the list; to keep all: --alias %s\n",
		after.Name, strings.Join(lost, ", "), shellWord(strings.Join(slices.Concat(lost, after.Aliases), ",")))
}

func changeHeadline(before, m apitype.Model) string {
	var fields []string
	if before.Spec != nil && m.Spec != nil {
		was, is := *before.Spec, *m.Spec
		was.Env, is.Env = engine.WithoutContextNotes(was.Env), engine.WithoutContextNotes(is.Env)
		fields = is.Diff(was)
	}
	switch {
	case len(fields) > 0:
		return "model " + m.ID + ": changed " + strings.Join(fields, ", ")
	case latestRevision(m).Number != latestRevision(before).Number:
		return "model " + m.ID + " has a new revision"
	}
	return "model " + m.ID + " is unchanged"
}

// newSource returns the source in NAME SOURCE [-- FLAG...], or the zero value. A name alone is never one.
func newSource(args []string, dash int) (from source, err error) {
	if dash == 2 || dash < 0 && len(args) == 2 {
		from, _, err = splitSource(args, dash)
	}
	return from, err
}

// modelUpdate lists the fields that the flags change, and merges single entries into the present ones.
// For example, --env B=2 on a model with A=1 gives Fields ["env"] and Env [A=1 B=2]. With --unset env as well, Env is
// [B=2].
func modelUpdate(flags *pflag.FlagSet, before apitype.Model, given apitype.ModelSpec, unset []string) (u apitype.ModelUpdate, err error) {
	isSetting := func(name string) bool {
		return flags.Lookup(name) != nil && name != "wait" && name != "unset" && name != "help"
	}
	for _, name := range unset {
		if name == engineFlags {
			u.Fields = append(u.Fields, "command")
			continue
		}
		if name = strings.TrimLeft(name, "-"); !isSetting(name) {
			return u, cmdenv.Usagef("--unset: expected the name of a flag of models set, such as for or ttl, or of one that you gave its engine, got %q", name)
		}
		u.Fields = append(u.Fields, modelField(name))
	}
	old := *cmp.Or(before.Definition, before.Spec, &apitype.ModelSpec{})
	if old, err = u.Apply(old); err != nil { // This clears the fields of --unset. editCommand fills in the command.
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
	if slices.Contains(u.Fields, "copies") && given.MinCopies != old.MinCopies { // --copies sets both.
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
	u.Spec.Env = mergeEntries(old.Env, given.Env, splitVariable)
	if !old.IsRemote() { // That has one key, which a new one replaces.
		u.Spec.Secrets = mergeEntries(old.Secrets, given.Secrets, work.SplitSecret)
	}
	u.Spec.SetParams = merged(old.SetParams, given.SetParams)
	u.Spec.DefaultParams = merged(old.DefaultParams, given.DefaultParams)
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

func splitVariable(entry string) (name, value string) {
	name, value, _ = strings.Cut(entry, "=")
	return name, value
}
