package cmdenv

import (
	"context"
	"fmt"
	"slices"
	"strings"

	"github.com/spf13/cobra"
	"github.com/spf13/pflag"

	"github.com/gpupool/gpupool/client"
	"github.com/gpupool/gpupool/client/apitype"
	"github.com/gpupool/gpupool/internal/cli/format"
)

// candidateFunc lists completions, each as a word, a tab and a description.
type candidateFunc func(ctx context.Context, api *client.Client) ([]cobra.Completion, error)

// candidatesByPlaceholder maps the placeholders in a command's usage line to their completions. Flags of the same names
// are completed alike.
func candidatesByPlaceholder() map[string]candidateFunc {
	// "TASK" offers unfinished tasks. "ENDED" appears in no usage line: it replaces "TASK" for show and logs, and
	// offers the newest tasks in any state.
	return map[string]candidateFunc{
		"TASK":  tasksWhere(client.TaskQuery{States: []string{"active"}}),
		"ENDED": tasksWhere(client.TaskQuery{Newest: true}),
		"GPU": candidates(func(api *client.Client, ctx context.Context) ([]apitype.GPU, error) {
			return client.All(api.GPUs(ctx, client.GPUQuery{}))
		}, func(g apitype.GPU) string {
			return fmt.Sprintf("%d\t%s on %s, %s", g.GPU, g.Model, g.Host, g.Health)
		}),
		"HOST": candidates(func(api *client.Client, ctx context.Context) ([]apitype.Host, error) {
			return client.All(api.Hosts(ctx))
		}, func(h apitype.Host) string { return fmt.Sprintf("%s\t%d GPUs", h.Name, len(h.GPUs)) }),
		"LEASE": candidates(func(api *client.Client, ctx context.Context) ([]apitype.Lease, error) {
			return client.All(api.Leases(ctx))
		}, func(l apitype.Lease) string {
			return fmt.Sprintf("%d\t%s of %s %s", l.ID, l.Request, l.Tenant, l.Name)
		}),
		"POOL": candidates((*client.Client).Pools, func(p apitype.Pool) string {
			return fmt.Sprintf("%s\t%d of %d GPUs free", p.Name, p.FreeGPUs, p.GPUs)
		}),
		"TENANT": candidates((*client.Client).Tenants, func(t apitype.Tenant) string {
			return fmt.Sprintf("%s\t%s GPUs", t.Name, format.Count(t.HeldGPUs))
		}),
		"TOKEN": candidates((*client.Client).Tokens, func(t apitype.TokenInfo) string {
			return fmt.Sprintf("%s\t%s %s %s", t.ID, t.Role, t.Tenant, t.Name)
		}),
	}
}

// candidates formats each item of a list as a completion, and passes the list's error on.
func candidates[T any](list func(*client.Client, context.Context) ([]T, error), word func(T) string) candidateFunc {
	return func(ctx context.Context, api *client.Client) (out []cobra.Completion, _ error) {
		all, err := list(api, ctx)
		for _, x := range all {
			out = append(out, strings.TrimSpace(word(x)))
		}
		return out, err
	}
}

// maxTaskCandidates limits the number of tasks that are completed.
const maxTaskCandidates = 100

func tasksWhere(q client.TaskQuery) candidateFunc {
	return func(ctx context.Context, api *client.Client) (out []cobra.Completion, _ error) {
		for t, err := range api.Tasks(ctx, q) {
			if err != nil || len(out) == maxTaskCandidates {
				return out, err
			}
			out = append(out, strings.TrimSpace(fmt.Sprintf("%s\t%s %s %s", format.TaskRef(t), t.State, t.Tenant, t.Name)))
		}
		return out, nil
	}
}

// RegisterCompletions gives a completion function to every command and flag that has none: the
// objects that its placeholder names, files if it takes any, and otherwise nothing.
func (env *Env) RegisterCompletions(c *cobra.Command) {
	kinds := candidatesByPlaceholder()
	words := strings.Fields(c.Use)[1:] // the placeholders, such as "[TASK...]" in "cancel [TASK...]"
	if c.ValidArgsFunction == nil && len(c.ValidArgs) == 0 && !takesFiles(words) {
		c.ValidArgsFunction = cobra.NoFileCompletions
		for _, w := range words {
			name, variadic := strings.CutSuffix(strings.Trim(w, "[]"), "...")
			if kinds[name] != nil {
				if name == "TASK" && slices.Contains([]string{"show", "logs"}, c.Name()) {
					name = "ENDED"
				}
				c.ValidArgsFunction = env.completer(kinds[name], variadic)
				break
			}
		}
	}

	placeholderOfFlag := map[string]string{"pool": "POOL", "tenant": "TENANT", "host": "HOST", "after": "TASK", "after-any": "TASK", "task": "TASK"}
	c.LocalNonPersistentFlags().VisitAll(func(f *pflag.Flag) {
		if _, has := c.GetFlagCompletionFunc(f.Name); has {
			return
		}
		switch kind := kinds[placeholderOfFlag[f.Name]]; {
		case kind != nil:
			_ = c.RegisterFlagCompletionFunc(f.Name, env.completer(kind, true)) // A flag may follow any number of arguments.
		case !takesFiles([]string{strings.ToUpper(f.Name)}):
			_ = c.RegisterFlagCompletionFunc(f.Name, cobra.NoFileCompletions)
		}
	})
	for _, sub := range c.Commands() {
		env.RegisterCompletions(sub)
	}
}

// takesFiles reports whether one of the placeholders stands for a file or a directory.
func takesFiles(words []string) bool {
	return slices.ContainsFunc(words, func(w string) bool {
		return slices.Contains([]string{"ADDRESS", "COMMAND", "FILE", "TRACE", "DIR", "CONFIG", "REPORT", "KEEP", "CSV", "VOLUME", "ENV-FILE", "TOKEN-FILE", "BASIC-AUTH-FILE", "CA-FILE"},
			strings.Trim(w, "[]"))
	})
}

// completer gets completions from the server. Unless variadic is set, it completes only the first argument.
func (env *Env) completer(list candidateFunc, variadic bool) cobra.CompletionFunc {
	return func(c *cobra.Command, args []string, _ string) ([]cobra.Completion, cobra.ShellCompDirective) {
		if len(args) > 0 && !variadic {
			return nil, cobra.ShellCompDirectiveNoFileComp
		}
		api, err := env.Connect()
		if err != nil {
			return nil, cobra.ShellCompDirectiveError
		}
		out, _ := list(c.Context(), api) // After an error, offer the partial list.
		for i, line := range out {       // Other users wrote the descriptions: escape control characters and newlines.
			word, description, _ := strings.Cut(line, "\t")
			out[i] = strings.TrimSpace(format.Printable(word) + "\t" + format.Printable(description))
		}
		return out, cobra.ShellCompDirectiveNoFileComp | cobra.ShellCompDirectiveKeepOrder
	}
}

// CompleteTask completes one unfinished task.
func (env *Env) CompleteTask() cobra.CompletionFunc {
	return env.completer(candidatesByPlaceholder()["TASK"], false)
}
