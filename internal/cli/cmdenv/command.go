package cmdenv

import (
	"cmp"
	"context"
	"io"
	"slices"
	"strings"

	"github.com/spf13/cobra"
	"github.com/spf13/pflag"

	"github.com/gpupool/gpupool/client"
	"github.com/gpupool/gpupool/internal/core/work"
)

// Child returns the command at a path of names below c, such as "task set", or nil if there is none.
func Child(c *cobra.Command, path string) *cobra.Command {
	for name := range strings.SplitSeq(path, " ") {
		i := slices.IndexFunc(c.Commands(), func(sub *cobra.Command) bool { return sub.Name() == name })
		if i < 0 {
			return nil
		}
		c = c.Commands()[i]
	}
	return c
}

// CompleteFlagValues lets the shell complete a flag with fixed values.
func CompleteFlagValues(c *cobra.Command, flag string, values ...string) {
	_ = c.RegisterFlagCompletionFunc(flag, cobra.FixedCompletions(values, cobra.ShellCompDirectiveNoFileComp))
}

// CompleteSchedulingFlags completes --priority and --class, and --isolation if c has it.
func CompleteSchedulingFlags(c *cobra.Command) {
	var priorities []string
	for p := range work.Priority(work.NumPriorities) {
		priorities = append(priorities, p.String())
	}
	CompleteFlagValues(c, "priority", priorities...)
	CompleteFlagValues(c, "class", "training", "inference", "interactive")
	CompleteFlagValues(c, "isolation", "mig", "shared", "any")
}

// RegisterLabels adds the repeatable flag --label.
func RegisterLabels(c *cobra.Command, labels *[]string) {
	c.Flags().StringArrayVar(labels, "label", nil, "label KEY=VALUE, which elastic.exempt can match (repeatable)")
}

// WithLabels parses KEY=VALUE texts and adds them to a map of labels, which may be nil.
func WithLabels(labels map[string]string, texts []string) (map[string]string, error) {
	for _, kv := range texts {
		k, v, ok := strings.Cut(kv, "=")
		if !ok || k == "" {
			return nil, Usagef("invalid label %q: expected KEY=VALUE, such as team=vision", kv)
		}
		if labels == nil {
			labels = map[string]string{}
		}
		labels[k] = v
	}
	return labels, nil
}

// Annotations that order the help of a command with many flags.
const (
	MainFlags  = "main flags"  // the everyday flags, which come first: "gpus name"
	FlagGroups = "flag groups" // one line for each further group: "Container: network volume"
)

// AddFlagAliases gives flags of c a second name. pairs is a list such as "time=max-runtime mem=memory".
func AddFlagAliases(c *cobra.Command, pairs string) {
	names := map[string]string{}
	for pair := range strings.FieldsSeq(pairs) {
		synonym, name, _ := strings.Cut(pair, "=")
		names[synonym] = name
		c.Flags().Lookup(name).Usage += " (alias: --" + synonym + ")"
	}
	c.Flags().SetNormalizeFunc(func(_ *pflag.FlagSet, name string) pflag.NormalizedName {
		return pflag.NormalizedName(cmp.Or(names[name], name))
	})
}

// GroupCmd returns a command that only groups subcommands.
func GroupCmd(use, short string, commands ...*cobra.Command) *cobra.Command {
	c := &cobra.Command{Use: use, Short: short, Args: cobra.NoArgs, RunE: func(c *cobra.Command, _ []string) error { return c.Help() }}
	c.AddCommand(commands...)
	return c
}

// RemoveCmd returns a command named remove, with the aliases that all such commands have.
func RemoveCmd(use, short string, args cobra.PositionalArgs, run func(*cobra.Command, []string) error) *cobra.Command {
	return &cobra.Command{Use: strings.TrimSpace("remove " + use), Aliases: []string{"rm", "delete"}, Short: short, Args: args, RunE: run}
}

// Query returns a RunE function that fetches one value from the server and prints it. table renders the text formats.
func Query[T any](env *Env, fetch func(ctx context.Context, api *client.Client, args []string) (T, error), table func(w io.Writer, v T, wide bool)) func(*cobra.Command, []string) error {
	return env.WithClient(func(ctx context.Context, api *client.Client, args []string) error {
		v, err := fetch(ctx, api, args)
		if err != nil {
			return err
		}
		return env.Print(v, func(w io.Writer, wide bool) { table(w, v, wide) })
	})
}

// RemoveNamed returns the remove command for a kind of object that has a name.
func (env *Env) RemoveNamed(kind, use, short string, remove func(*client.Client, context.Context, string) error) *cobra.Command {
	return RemoveCmd(use, short, cobra.ExactArgs(1), env.WithClient(func(ctx context.Context, api *client.Client, args []string) error {
		if err := remove(api, ctx, args[0]); err != nil {
			return err
		}
		return env.PrintResult(map[string]string{"removed": args[0]}, "%s %s removed", kind, args[0])
	}))
}
