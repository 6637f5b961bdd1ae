package cli

import (
	"errors"
	"fmt"
	"strings"

	"github.com/spf13/cobra"

	"github.com/gpupool/gpupool/internal/cli/cmdenv"
)

// sections list the top-level commands in the order in which help shows them.
var sections = []struct{ title, commands string }{
	{"Everyday commands", "run models ps queue show logs attach exec forward wait cancel gpus book top events open"},
	{"Workloads", "task ray slurm lease secrets"},
	{"Administration", "pools rollout hosts tenants quota tokens report assess"},
	{"Server", "serve doctor service config backup restore journal audit loadtest"},
	{"More", "login logout lab completion version"},
}

// foreignCommands maps the commands of other tools to ours.
func foreignCommands() map[string]string {
	return map[string]string{
		"kill": "cancel", "scancel": "cancel", "status": "ps", "squeue": "ps",
		"sinfo": "gpus", "nvidia-smi": "gpus", "srun": "run", "sbatch": "slurm sbatch", "start": "run", "inspect": "show", "describe": "show",
		"why": "show", "watch": "top", "users": "tenants", "init": "serve", "install": "service install",
		"drain": "gpus drain", "cordon": "gpus cordon", "uncordon": "gpus uncordon", "hosts drain": "gpus drain", "hosts cordon": "gpus cordon", "requeue": "task requeue",
		"sacct": "ps -a", "sacctmgr": "quota", "sshare": "quota", "scontrol": "slurm scontrol", "salloc": "run -it bash",

		// These are Ollama's.
		"stop": "cancel for a task, or gpupool models unload for a model", "rm": "cancel for a task, or gpupool models remove for a model",
		"list": "ps for tasks, or gpupool models for models", "ls": "ps for tasks, or gpupool models for models",
		"pull": "models add", "create": "models add", "chat": "models chat", "cp": "models set NAME --alias OTHER",
		"models pull": "models add", "models create": "models add", "models run": "models chat", "models stop": "models unload",
		"models ps": "models", "models cp": "models set NAME --alias OTHER", "models serve": "serve",
	}
}

// suggestCommand replaces cobra's error for an unknown command with a suggestion: our name for it, a similar command,
// or the help. It returns other errors unchanged.
func suggestCommand(root *cobra.Command, err error) error {
	var name, parentPath string
	if _, e := fmt.Sscanf(err.Error(), "unknown command %q for %q", &name, &parentPath); e != nil {
		return err
	}
	parentPath = strings.TrimPrefix(strings.TrimPrefix(parentPath, root.Name()), " ")
	typed := strings.TrimSpace(parentPath + " " + name)
	if ours := foreignCommands()[typed]; ours != "" {
		return cmdenv.Usagef("unknown command %q: try gpupool %s", typed, ours)
	}
	parent, _, e := root.Find(strings.Fields(parentPath))
	if e != nil {
		return errors.Join(err, e)
	}
	if !parent.HasAvailableSubCommands() {
		return cmdenv.Usagef("%s takes no %q: see %s --help", parent.CommandPath(), name, parent.CommandPath())
	}
	if near := parent.SuggestionsFor(name); len(near) > 0 {
		return cmdenv.Usagef("unknown command %q: try %s %s", typed, parent.CommandPath(), near[0])
	}
	return cmdenv.Usagef("unknown command %q: see %s --help", typed, parent.CommandPath())
}

func completionCmd(env *cmdenv.Env) *cobra.Command {
	c := &cobra.Command{
		Use: "completion SHELL", Short: "Print a shell completion script for bash, fish or zsh",
		Example: `  gpupool completion bash | sudo tee /etc/bash_completion.d/gpupool >/dev/null
  gpupool completion fish >~/.config/fish/completions/gpupool.fish
  gpupool completion zsh | sudo tee /usr/local/share/zsh/site-functions/_gpupool >/dev/null`,
		Args: cobra.ExactArgs(1),
		RunE: func(_ *cobra.Command, args []string) error {
			return cmdenv.Usagef("unknown shell %q: use bash, fish or zsh", args[0])
		},
	}
	add := func(shell string, write func(root *cobra.Command) error) {
		c.AddCommand(&cobra.Command{
			Use:   shell,
			Short: "Print the completion script for " + shell,
			Args:  cobra.NoArgs,
			RunE:  func(c *cobra.Command, _ []string) error { return write(c.Root()) },
		})
	}
	add("bash", func(root *cobra.Command) error { return root.GenBashCompletionV2(env.Out, true /* descriptions */) })
	add("fish", func(root *cobra.Command) error { return root.GenFishCompletion(env.Out, true /* descriptions */) })
	add("zsh", func(root *cobra.Command) error { return root.GenZshCompletion(env.Out) })
	return c
}

// addSynonyms accepts the names that Slurm and Kubernetes users know for our commands and flags. Help mentions them.
func addSynonyms(root *cobra.Command) {
	const taskFilters = "partition=pool account=tenant"
	for _, x := range []struct{ path, names, flags string }{
		{"run", "", taskFilters + " job-name=name time=max-runtime mem=memory cpus-per-task=cpus chdir=dir"},
		{"ps", "jobs", taskFilters + " states=state"},
		{"queue", "", taskFilters},
		{"book", "reserve reservations", taskFilters + " start=from duration=for"},
		{"hosts", "nodes", ""},
		{"pools", "partitions", ""},
		{"quota", "quotas", ""},
		{"task", "job", ""},
		{"task requeue", "preempt", ""},
		{"task saved", "checkpoint", ""},
		{"task park", "suspend", ""},
		{"task wake", "resume", ""},
		{"task set", "", "time=max-runtime pool=partition"},
	} {
		if c := cmdenv.Child(root, x.path); c != nil { // nil if buildTree skipped the command's group
			c.Aliases = append(c.Aliases, strings.Fields(x.names)...)
			cmdenv.AddFlagAliases(c, x.flags)
		}
	}
}
