package cli

import (
	"cmp"
	"errors"
	"fmt"
	"io"
	"slices"
	"strings"

	"github.com/spf13/cobra"
	"github.com/spf13/pflag"

	"github.com/gpupool/gpupool/internal/cli/cmdenv"
)

// helpWidth is the column at which help is wrapped.
const helpWidth = 100

// rootHelp prints the top-level help.
func rootHelp(w io.Writer, root *cobra.Command) {
	fmt.Fprintf(w, "%s\n", root.Long)
	for _, s := range sections {
		fmt.Fprintf(w, "\n%s:\n", s.title)
		for name := range strings.FieldsSeq(s.commands) {
			listCommands(w, cmdenv.Child(root, name))
		}
	}
	fmt.Fprintf(w, "\nGlobal flags:\n%s\nRun gpupool COMMAND --help for details and examples.\n", flagUsages(root.PersistentFlags()))
}

// commandHelp prints the help of one command. The global flags are in the overview only.
func commandHelp(w io.Writer, c *cobra.Command) {
	fmt.Fprintf(w, "%s\n\nUsage:\n  %s\n", strings.TrimSpace(cmp.Or(c.Long, c.Short+".")), c.UseLine())
	if len(c.Aliases) > 0 {
		fmt.Fprintf(w, "\nAliases: %s\n", strings.Join(c.Aliases, ", "))
	}
	if c.HasExample() {
		fmt.Fprintf(w, "\nExamples:\n%s\n", strings.TrimRight(c.Example, "\n"))
	}
	if c.HasAvailableSubCommands() {
		fmt.Fprintln(w, "\nCommands:")
		listCommands(w, c.Commands()...)
	}
	for _, g := range flagGroupsOf(c) {
		fmt.Fprintf(w, "\n%s:\n%s", g.title, flagUsages(g.flags))
	}
	fmt.Fprintln(w, "\nGlobal flags, such as --server and -o json: gpupool --help")
}

func listCommands(w io.Writer, commands ...*cobra.Command) {
	for _, c := range commands {
		if !c.IsAvailableCommand() {
			continue
		}
		alias := ""
		if len(c.Aliases) > 0 {
			alias = " (alias: " + c.Aliases[0] + ")"
		}
		fmt.Fprintf(w, "  %-10s  %s%s\n", c.Name(), c.Short, alias)
	}
}

// flagUsages formats flags for the help. It shows pflag's type "stringArray" as "string", padded to keep the
// columns.
func flagUsages(f *pflag.FlagSet) string {
	return strings.ReplaceAll(withPlainSwitches(f).FlagUsagesWrapped(helpWidth), " stringArray", " string     ")
}

// withPlainSwitches copies flags so that pflag prints a boolean one without "[=true|false]", which it adds to any value that
// has the method IsBoolFlag.
func withPlainSwitches(f *pflag.FlagSet) *pflag.FlagSet {
	plain := &pflag.FlagSet{SortFlags: f.SortFlags}
	f.VisitAll(func(original *pflag.Flag) {
		flag := *original
		if flag.Value.Type() == "bool" {
			flag.Value = struct{ pflag.Value }{flag.Value}
		}
		plain.AddFlag(&flag)
	})
	return plain
}

// flagGroup is a section of a command's help.
type flagGroup struct {
	title string
	flags *pflag.FlagSet
}

// flagGroupsOf returns the visible flags of c in the groups that its annotations name. Flags in no
// group come last.
func flagGroupsOf(c *cobra.Command) (groups []flagGroup) {
	listed := []string{"help"} // --help counts as listed already, so that it is not shown.
	add := func(title string, names []string) {
		flags := pflag.NewFlagSet("", pflag.ContinueOnError)
		flags.SortFlags = false
		for _, name := range names {
			flags.AddFlag(c.LocalFlags().Lookup(name))
		}
		listed = append(listed, names...)
		if flags.HasAvailableFlags() {
			groups = append(groups, flagGroup{title, flags})
		}
	}
	add("Flags", strings.Fields(c.Annotations[cmdenv.MainFlags]))
	// Each line is a title and flag names, such as "Container: network volume".
	for line := range strings.Lines(c.Annotations[cmdenv.FlagGroups]) {
		title, names, _ := strings.Cut(line, ":")
		add(title, strings.Fields(names))
	}
	var rest []string
	c.LocalFlags().VisitAll(func(f *pflag.Flag) {
		if !slices.Contains(listed, f.Name) {
			rest = append(rest, f.Name)
		}
	})
	if len(groups) == 0 {
		add("Flags", rest)
	} else {
		add("Other flags", rest)
	}
	return groups
}

// foreignFlags maps flags of Docker and Slurm to the nearest of ours. They are suggested, not accepted,
// because their meaning or their values differ. For exact equivalents see addSynonyms.
func foreignFlags() map[string]string {
	return map[string]string{
		"--gres":          "--gpus",
		"--gpus-per-node": "--gpus",
		"--gpus-per-task": "--gpus",
		"--nodes":         "--members",
		"--ntasks":        "--members",
		"--dependency":    "--after",
		"--begin":         "--hold",
		"--user":          "--tenant",
		"--namespace":     "--tenant",
		"--mount":         "--volume",
		"--export":        "--env",
		"--requeue":       "--retries 1",
		"--restart":       "--retries",
		"--net":           "--network",
		"--workdir":       "--dir",
		"-p":              "--pool or --priority",
		"-J":              "--name",
		"-t":              "--max-runtime",
		"-c":              "--cpus",
		"-N":              "--members",
		"-w":              "--dir",
		"-D":              "--dir",
		"-G":              "--gpus",
		"-n":              "--members",
		"-u":              "--tenant",
		"--rm":            "no flag (containers are always removed)",
	}
}

// similarFlag returns the shortest flag name that has word as a prefix, or is a prefix of word.
func similarFlag(c *cobra.Command, word string) (best string) {
	if len(word) < 3 {
		return ""
	}
	c.Flags().VisitAll(func(f *pflag.Flag) {
		similar := strings.HasPrefix(f.Name, word) || strings.HasPrefix(word, f.Name)
		if !f.Hidden && similar && (best == "" || len(f.Name) < len(best)) {
			best = f.Name
		}
	})
	return best
}

// flagError turns an error about a flag into a usage error, and suggests our flag for one of Docker's or Slurm's.
func flagError(c *cobra.Command, err error) error {
	var unknown *pflag.NotExistError
	if errors.As(err, &unknown) && slices.Contains([]string{"run", "ps", "queue"}, c.Name()) {
		name := "--" + unknown.GetSpecifiedName()
		if unknown.GetSpecifiedShortnames() != "" {
			name = "-" + unknown.GetSpecifiedName()[:1]
		}
		if ours := foreignFlags()[name]; ours != "" {
			return cmdenv.Usagef("unknown flag %s: use %s, or see %s --help", name, ours, c.CommandPath())
		}
	}
	if bad, ok := errors.AsType[*pflag.InvalidValueError](err); ok && bad.GetFlag().Name == "retry" && c.Name() == "run" {
		return cmdenv.Usagef("--retry takes a duration such as 10m, for which a submission to a full queue is repeated; got %q. "+
			"To restart a task that fails, use --retries",
			bad.GetValue())
	}
	if bad, ok := errors.AsType[*pflag.InvalidValueError](err); ok && bad.GetFlag().Name == "to" && c.Name() == "undo" {
		return cmdenv.Usagef("--to: expected a number from gpupool models history, got %q", bad.GetValue())
	}
	if bad, ok := errors.AsType[*pflag.InvalidValueError](err); ok {
		const whole = "a whole number, in digits only"
		expected := map[string]string{"int": whole, "int64": whole, "uint": whole, "uint64": whole, "float64": "a number", "bool": "true or false"}
		if kind := expected[bad.GetFlag().Value.Type()]; kind != "" {
			return cmdenv.Usagef("--%s: expected %s, got %q: see %s --help", bad.GetFlag().Name, kind, bad.GetValue(), c.CommandPath())
		}
	}
	if unknown != nil {
		isContext := slices.Contains([]string{"c", "ctx-size", "num-ctx", "max-model-len"}, unknown.GetSpecifiedName())
		if isContext && c.Flags().Lookup("context-length") != nil {
			return cmdenv.Usagef("%w: use --context-length, or give the engine's own flags after --", err)
		}
		if near := similarFlag(c, unknown.GetSpecifiedName()); near != "" {
			return cmdenv.Usagef("unknown flag --%s: did you mean --%s? See %s --help", unknown.GetSpecifiedName(), near, c.CommandPath())
		}
	}
	return cmdenv.Usagef("%w: see %s --help", err, c.CommandPath())
}
