package cli

import (
	"flag"
	"fmt"
	"os"
	"strings"
	"testing"

	"github.com/spf13/cobra"
	"github.com/spf13/pflag"

	"github.com/gpupool/gpupool/internal/cli/cmdenv"
)

var update = flag.Bool("update", false, "rewrite docs/cli.md")

const referenceFile = "../../docs/cli.md"

const referenceIntro = `# CLI reference

Every command and its flags. ` + "`gpupool COMMAND --help`" + ` adds details and examples, and
[inputs.md](inputs.md) lists the accepted forms of sizes, durations and times. The exit code is 0 on
success, 1 on failure and 2 for a usage error; ` + "`run`, `attach` and `exec`" + ` return the command's own.

<!-- Generated: go test ./internal/cli -run TestReference -update -->
`

// TestReference fails when docs/cli.md differs from the commands.
func TestReference(t *testing.T) {
	want := reference(Root(new(cmdenv.Env), others...))
	if *update {
		if err := os.WriteFile(referenceFile, []byte(want), 0o600); err != nil {
			t.Fatal(err)
		}
	}
	got, err := os.ReadFile(referenceFile)
	if err != nil || string(got) != want {
		t.Errorf("docs/cli.md is stale (%v): go test ./internal/cli -run TestReference -update", err)
	}
}

func reference(root *cobra.Command) string {
	var b strings.Builder
	fmt.Fprintf(&b, "%s\n## Global flags\n\n```text\n%s```\n", referenceIntro, flagUsages(root.PersistentFlags()))
	var listed []*cobra.Command
	for _, g := range sections {
		fmt.Fprintf(&b, "\n## %s\n", g.title)
		for name := range strings.FieldsSeq(g.commands) {
			c := cmdenv.Child(root, name)
			fmt.Fprintf(&b, "\n### %s\n\n```text\n%s```\n", c.Name(), strings.Join(referenceEntries(c, &listed), "\n"))
		}
	}
	return b.String()
}

// referenceEntries describes c and its subcommands. The experiments under lab are listed without
// their flags, and the shells of completion not at all.
func referenceEntries(c *cobra.Command, listed *[]*cobra.Command) []string {
	var b strings.Builder
	fmt.Fprint(&b, strings.Replace(c.UseLine(), " [flags]", "", 1))
	if len(c.Aliases) > 0 {
		fmt.Fprintf(&b, "    (alias: %s)", strings.Join(c.Aliases, ", "))
	}
	fmt.Fprintf(&b, "\n  %s.\n", c.Short)
	if !strings.HasPrefix(c.CommandPath(), "gpupool lab") {
		fmt.Fprint(&b, referenceFlags(c, *listed))
		*listed = append(*listed, c)
	}
	entries := []string{b.String()}
	for _, sub := range c.Commands() {
		if sub.IsAvailableCommand() && c.Name() != "completion" {
			entries = append(entries, referenceEntries(sub, listed)...)
		}
	}
	return entries
}

// referenceFlags describes the flags of c. If most of them are those of a command that is already
// listed, it refers to that command and describes only the differences.
func referenceFlags(c *cobra.Command, listed []*cobra.Command) string {
	const leastShared = 5
	var b strings.Builder
	for _, other := range listed {
		own, missing, shared := flagDifference(c, other)
		if shared < leastShared || shared < 3*len(missing) {
			continue
		}
		fmt.Fprintf(&b, "  Takes the flags of %s", other.CommandPath())
		if len(missing) > 0 {
			fmt.Fprintf(&b, ", except %s", strings.Join(missing, ", "))
		}
		if !own.HasFlags() {
			return b.String() + ".\n"
		}
		return b.String() + ", and:\n" + flagUsages(own)
	}
	for i, g := range flagGroupsOf(c) {
		if i > 0 {
			fmt.Fprintf(&b, "  %s:\n", g.title)
		}
		fmt.Fprint(&b, flagUsages(g.flags))
	}
	return b.String()
}

// flagDifference returns the flags of c that other lacks or describes differently, the names of the
// flags that only other has, and the number that are the same.
func flagDifference(c, other *cobra.Command) (own *pflag.FlagSet, missing []string, shared int) {
	own = pflag.NewFlagSet("", pflag.ContinueOnError)
	c.LocalFlags().VisitAll(func(f *pflag.Flag) {
		switch o := other.LocalFlags().Lookup(f.Name); {
		case f.Hidden || f.Name == "help":
		case o != nil && !o.Hidden && o.Usage == f.Usage && o.DefValue == f.DefValue && o.Shorthand == f.Shorthand:
			shared++
		default:
			own.AddFlag(f)
		}
	})
	other.LocalFlags().VisitAll(func(o *pflag.Flag) {
		if f := c.LocalFlags().Lookup(o.Name); !o.Hidden && o.Name != "help" && (f == nil || f.Hidden) {
			missing = append(missing, "--"+o.Name)
		}
	})
	return own, missing, shared
}

// TestRunHelp: the everyday flags come first, and every other flag is in a named group.
func TestRunHelp(t *testing.T) {
	groups := flagGroupsOf(cmdenv.Child(Root(new(cmdenv.Env)), "run"))
	if n := len(strings.Split(flagUsagesUnwrapped(groups[0]), "\n")); n > 12 {
		t.Errorf("run --help starts with %d flags, want at most 12", n)
	}
	if last := groups[len(groups)-1]; last.title == "Other flags" {
		t.Errorf("flags of run that are in no group (see runCmd):\n%s", flagUsagesUnwrapped(last))
	}
}

func flagUsagesUnwrapped(g flagGroup) string {
	return strings.TrimSpace(withPlainSwitches(g.flags).FlagUsages())
}
