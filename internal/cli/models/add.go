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
)

func (a *app) modelAdd() *cobra.Command {
	var flags modelFlags
	var spec apitype.ModelSpec
	var from source
	c := &cobra.Command{
		Use:   "add {[NAME] SOURCE [-- FLAG...] | NAME -- COMMAND [ARG...]}",
		Short: "Add a model, a LoRA adapter, a remote model or a selector, or replace it",
		Args:  cobra.MinimumNArgs(1),
		Long: `Adds a model behind the endpoint. SOURCE is OWNER/NAME[@REVISION][:QUANTIZATION] or a URL of Hugging
Face, a GGUF file, a model's directory or a name in Ollama's local store: gpupool downloads it,
picks an installed engine and prints the command, to which it adds each FLAG. Your own COMMAND must
listen at $PORT (quote it: it is filled in for each engine).
The engine gets this shell's PATH and its CUDA and NCCL settings.

gpupool checks the program, the files, the secrets and the Unix user. It sizes the engine so that
several share a GPU; memory flags in COMMAND win. A LoRA adapter has --base and --adapter in place
of a command. A selector has --targets: each of its requests goes to the first of those models that
can answer soon, and to the next if that fails. A remote model has --url: it runs at a provider or
another site, and takes no GPU.`,
		Example: `  gpupool models add Qwen/Qwen3-8B
  gpupool models add chat Qwen/Qwen3-8B -- --max-model-len 16384
  gpupool models add small ./small.gguf --ttl 10m
  gpupool models add chat --wait -- vllm serve Qwen/Qwen3-8B --port '$PORT'
  gpupool models add sql --base chat --adapter ./sql-lora
  gpupool models add cloud --url https://HOST/v1 --upstream-name NAME --secret KEY --for lab
  gpupool models add auto --targets big,small`,
		PreRunE: func(c *cobra.Command, args []string) (err error) {
			if flags.spec.Adapter == "" && flags.spec.HasEngines() {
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
			defer a.endHold()
			if err := a.resolveSource(ctx, api, &spec, cmp.Or(from, flags.hubAdapter())); err != nil {
				return err
			}
			return a.addModel(ctx, api, spec, flags.wait)
		}),
	}
	flags.register(c)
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
	before, _ := api.Model(ctx, s.Name) // PutModel reports any error that matters.
	host, err := api.ModelHost(ctx, s.Pool)
	if err != nil {
		return err
	}
	var notes strings.Builder
	defer fmt.Fprint(a.Err, &notes) // Notes follow the answer.
	passShellEnv(&notes, host, &s)
	if before.ID == s.Name && before.Spec != nil && len(s.Tenants) == 0 && !before.Spec.IsOpen() {
		s.Tenants = before.Spec.Tenants
		fmt.Fprintf(&notes, "note: it stays restricted to %s; models set --unset for opens it to all tenants\n", strings.Join(s.Tenants, ", "))
	}
	if s.NeedsEngine() {
		keepRaisedContext(before, &s)
	}
	m, err := api.PutModel(ctx, s)
	a.endHold()
	if err == nil {
		m, err = raiseSavedContext(ctx, api, m, s.ContextLength)
	}
	if err != nil {
		return err
	}
	if before.ID == s.Name && before.Spec != nil {
		a.warnDropped(*before.Spec, *cmp.Or(m.Spec, &s))
		notes.WriteString(lostAliasesNote(before.Spec, m.Spec))
	}
	a.adviseOnEngine(&notes, host, *cmp.Or(m.Spec, &s))
	// Fit is the server's sizing result. Its engine is "command" for a program that is not a known inference engine.
	if m.Fit != nil && m.Fit.Engine == "command" && !strings.Contains(strings.Join(slices.Concat(s.Command, s.Env), " "), "PORT") {
		a.PrintErrln("note: the command does not contain $PORT, so its engine must read the port from that environment variable")
	}
	address := api.Server()
	if api.Here() { // The client uses the Unix socket, but OpenAI clients need an HTTP address.
		address = cmp.Or(host.URL, cmdenv.DefaultServer)
	}
	lines := append([]string{fmt.Sprintf("model %s is served at %s/v1, with a token of gpupool as the API key", m.ID, strings.TrimSuffix(address, "/"))},
		launchLines(m)...)
	lines = append(lines, contextLines(before, m, s.ContextLength)...)
	if m.Kind == apitype.KindChat {
		lines = append(lines, "Try it: gpupool models chat "+shellWord(m.ID))
	}
	return a.reportModel(ctx, api, m, wait, lines...)
}

// warnDropped names the settings that a replaced model has lost.
func (a *app) warnDropped(before, after apitype.ModelSpec) {
	// The difference from the zero spec lists the fields that are set.
	kept := after.Diff(apitype.ModelSpec{})
	dropped := slices.DeleteFunc(before.Diff(apitype.ModelSpec{}), func(field string) bool { return slices.Contains(kept, field) })
	if len(dropped) > 0 {
		a.PrintErrf("warning: model %s was replaced and lost its %s; use models set to change only some settings\n",
			after.Name, strings.Join(dropped, ", "))
	}
}

func (a *app) warnAbout(m apitype.Model) {
	if m.Fit != nil {
		for _, warning := range m.Fit.Warnings {
			a.PrintErrln("warning:", warning)
		}
	}
	if m.RunsAs == "root" && m.Spec != nil && m.Spec.User == "" {
		a.PrintErrln("warning: its engine runs as root: give --user, or set process.users.models in the server's configuration")
	}
}

// reportModel prints a model that was added or changed. With wait, it loads the model first.
func (a *app) reportModel(ctx context.Context, api *client.Client, m apitype.Model, wait bool, lines ...string) (err error) {
	if !wait {
		defer a.warnAbout(m)
	} else {
		a.warnAbout(m) // A warning may save the wait.
		if m, err = a.loadModel(ctx, api, m.ID); err != nil {
			if m.Revision != nil && m.Revision.Previous != nil {
				return fmt.Errorf("%w\ncorrect it with gpupool models set, or drop the change with gpupool models undo", err)
			}
			return fmt.Errorf("%w\nthe model is saved: change it with gpupool models set, or remove it", err)
		}
	}
	return a.Print(m, func(w io.Writer, _ bool) {
		fmt.Fprintln(w, strings.Join(lines, "\n"))
		if text := revisionText(m); text != "" {
			a.PrintErrln("note:", text)
		}
	})
}

// launchLines says in short how a model's engines will run. models show has the rest.
func launchLines(m apitype.Model) (lines []string) {
	if m.RunsAs != "" {
		lines = append(lines, "Its engine runs as "+m.RunsAs+".")
	}
	if m.Fit == nil {
		return lines
	}
	brief := *m.Fit
	brief.Summary = cmp.Or(brief.Brief, brief.Summary)
	return append(lines, fitLines(&brief)...)
}

// changeLines is launchLines after a change that has made a new revision.
func changeLines(before, m apitype.Model, headline ...string) []string {
	if m.History != nil && latestRevision(m).Number == latestRevision(before).Number {
		return headline
	}
	return append(headline, launchLines(m)...)
}
