package models

import (
	"cmp"
	"context"
	"fmt"
	"io"
	"slices"
	"strings"

	"github.com/spf13/cobra"
	"github.com/spf13/pflag"

	"github.com/gpupool/gpupool/client"
	"github.com/gpupool/gpupool/client/apitype"
	"github.com/gpupool/gpupool/internal/cli/cmdenv"
	"github.com/gpupool/gpupool/internal/core/work"
)

func (a *app) modelAdd() *cobra.Command {
	var flags modelFlags
	var spec apitype.ModelSpec
	var from source
	c := &cobra.Command{
		Use:   "add {[NAME] SOURCE [-- FLAG...] | NAME -- COMMAND [ARG...]}",
		Short: "Add a model or a LoRA adapter, or replace it",
		Args:  cobra.MinimumNArgs(1),
		Long: `Adds a model behind the endpoint. SOURCE is OWNER/NAME[@REVISION][:QUANTIZATION] or a URL of Hugging
Face, a GGUF file or a model's directory: gpupool downloads it, picks an installed engine and prints
the command, to which it adds each FLAG. Your own COMMAND must listen at $PORT (quote it: it is
filled in for each engine). The engine gets this shell's PATH and its CUDA and NCCL settings.

gpupool checks the program, the files, the secrets and the Unix user. It sizes the engine so that
several share a GPU; memory flags in COMMAND win. A LoRA adapter has --base and --adapter in place
of a command.`,
		Example: `  gpupool models add Qwen/Qwen3-8B
  gpupool models add chat Qwen/Qwen3-8B -- --max-model-len 16384
  gpupool models add small ./small.gguf --ttl 10m
  gpupool models add chat --wait -- vllm serve Qwen/Qwen3-8B --port '$PORT'
  gpupool models add sql --base chat --adapter ./sql-lora`,
		PreRunE: func(c *cobra.Command, args []string) (err error) {
			if flags.spec.Base == "" && flags.spec.Adapter == "" { // It is not a LoRA adapter.
				if from, args, err = splitSource(args, c.ArgsLenAtDash()); err != nil {
					return err
				}
			}
			if spec, err = flags.parse(args); err != nil {
				return err
			}
			return finishModelSpec(&spec)
		},
		RunE: a.WithClient(func(ctx context.Context, api *client.Client, _ []string) error {
			if err := a.resolveSource(ctx, api, &spec, cmp.Or(from, flags.hubAdapter())); err != nil {
				return err
			}
			return a.addModel(ctx, api, spec, flags.wait)
		}),
	}
	flags.register(c.Flags())
	return c
}

func finishModelSpec(s *apitype.ModelSpec) error {
	aliasPresets(s)
	if err := s.CheckForm(); err != nil {
		return cmdenv.Usagef("model %s: %s", s.Name, err)
	}
	return nil
}

func (a *app) addModel(ctx context.Context, api *client.Client, s apitype.ModelSpec, wait bool) error {
	before, _ := api.Model(ctx, s.Name)   // PutModel reports any error that matters.
	host, _ := api.ModelHost(ctx, s.Pool) // An older server lacks this route, and is treated as remote.
	a.passShellEnv(host, &s)
	m, err := api.PutModel(ctx, s)
	if err != nil {
		return err
	}
	if before.ID == s.Name && before.Spec != nil {
		a.warnDropped(*before.Spec, s)
	}
	// Fit is the server's sizing result. Its engine is "command" for a program that is not a known inference engine.
	if m.Fit != nil && m.Fit.Engine == "command" && !strings.Contains(strings.Join(slices.Concat(s.Command, s.Env), " "), "PORT") {
		fmt.Fprintln(a.Err, "note: the command does not contain $PORT, so its engine must read the port from that environment variable")
	}
	address := api.Server()
	if api.Here() { // The client uses the Unix socket, but OpenAI clients need an HTTP address.
		address = cmp.Or(host.URL, cmdenv.DefaultServer)
	}
	return a.reportModel(ctx, api, m, wait, fmt.Sprintf("model %s is served at %s/v1, with a token of gpupool as the API key",
		m.ID, strings.TrimSuffix(address, "/")))
}

// warnDropped names the settings that a replaced model has lost.
func (a *app) warnDropped(before, after apitype.ModelSpec) {
	// The difference from the zero spec lists the fields that are set.
	kept := after.Diff(apitype.ModelSpec{})
	dropped := slices.DeleteFunc(before.Diff(apitype.ModelSpec{}), func(field string) bool { return slices.Contains(kept, field) })
	if len(dropped) > 0 {
		fmt.Fprintf(a.Err, "warning: model %s was replaced and lost its %s; use models set to change only some settings\n",
			after.Name, strings.Join(dropped, ", "))
	}
	if len(before.Tenants) > 0 && len(after.Tenants) == 0 && after.Base == "" {
		fmt.Fprintf(a.Err, "warning: it was for %s only, and is now open to all tenants\n", strings.Join(before.Tenants, ", "))
	}
}

// reportModel prints a model that was added or changed. With wait, it loads the model first.
func (a *app) reportModel(ctx context.Context, api *client.Client, m apitype.Model, wait bool, headline string) (err error) {
	if m.Fit != nil {
		for _, warning := range m.Fit.Warnings {
			fmt.Fprintln(a.Err, "warning:", warning)
		}
	}
	if m.RunsAs == "root" && m.Spec != nil && m.Spec.User == "" {
		fmt.Fprintln(a.Err, "warning: its engine runs as root: give --user, or set process.default_user in the server's configuration")
	}
	if wait {
		if m, err = a.loadModel(ctx, api, m.ID); err != nil {
			return fmt.Errorf("%w\nthe model is saved: change it with gpupool models set, or remove it", err)
		}
	}
	return a.Print(m, func(w io.Writer, _ bool) {
		fmt.Fprintln(w, headline)
		if m.RunsAs != "" {
			fmt.Fprintf(w, "Its engine runs as %s.\n", m.RunsAs)
		}
		for _, line := range fitLines(m.Fit) {
			fmt.Fprintln(w, line)
		}
	})
}

func (a *app) modelSet() *cobra.Command {
	var flags modelFlags
	var unset []string
	c := &cobra.Command{
		Use:   "set NAME [-- COMMAND [ARG...]]",
		Short: "Change some settings of a model and keep the others",
		Args:  cobra.MinimumNArgs(1),
		Long: `Changes only what is named. --env, --secret, --param and --preset change single entries; other
lists, such as --for and --alias, are replaced. Running requests finish on the old engine.
A model that does not exist yet is added.`,
		Example: `  gpupool models set chat --parallel 16 --ttl 30m
  gpupool models set chat --unset for,env
  gpupool models set chat --wait -- vllm serve Qwen/Qwen3-14B --port '$PORT'`,
	}
	c.RunE = a.WithClient(func(ctx context.Context, api *client.Client, args []string) error {
		before, lookupErr := api.Model(ctx, args[0]) // The error is checked after the flags.
		if before.Spec != nil && !c.Flags().Changed("image") && !slices.Contains(unset, "image") {
			flags.spec.Image = before.Spec.Image // With an image, parse leaves the command's paths unresolved.
		}
		given, flagErr := flags.parse(args)
		if flagErr == nil {
			flagErr = a.resolveSource(ctx, api, &given, flags.hubAdapter())
		}
		switch {
		case flagErr != nil:
			return flagErr
		case cmdenv.IsNotFound(lookupErr) && (len(given.Command) > 0 || given.Base != ""): // Add a new model or adapter.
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
		m, err := api.UpdateModel(ctx, before.ID, update)
		if err != nil {
			return err
		}
		headline := "model " + m.ID + " is unchanged"
		if before.Spec != nil && m.Spec != nil && len(m.Spec.Diff(*before.Spec)) > 0 {
			headline = "model " + m.ID + ": changed " + strings.Join(m.Spec.Diff(*before.Spec), ", ")
		}
		return a.reportModel(ctx, api, m, flags.wait, headline)
	})
	flags.register(c.Flags())
	c.Flags().StringSliceVar(&unset, "unset", nil, "flags to return to their defaults, such as for or ttl")
	return c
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
	flags.VisitAll(func(f *pflag.Flag) {
		if f.Changed && isSetting(f.Name) {
			u.Fields = append(u.Fields, modelField(f.Name))
		}
	})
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
