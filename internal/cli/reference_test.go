package cli

import (
	"flag"
	"fmt"
	"os"
	"strings"
	"testing"

	"github.com/spf13/cobra"

	"github.com/gpupool/gpupool/internal/cli/base"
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
	want := reference(Root(new(base.Env), others...))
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
	for _, g := range sections {
		fmt.Fprintf(&b, "\n## %s\n", g.title)
		for name := range strings.FieldsSeq(g.commands) {
			c := base.Child(root, name)
			fmt.Fprintf(&b, "\n### %s\n\n```text\n%s```\n", c.Name(), strings.Join(referenceEntries(c), "\n"))
		}
	}
	return b.String()
}

// referenceEntries describes c and its subcommands. The experiments under lab are listed without
// their flags, and the shells of completion not at all.
func referenceEntries(c *cobra.Command) []string {
	var b strings.Builder
	fmt.Fprint(&b, strings.Replace(c.UseLine(), " [flags]", "", 1))
	if len(c.Aliases) > 0 {
		fmt.Fprintf(&b, "    (alias: %s)", strings.Join(c.Aliases, ", "))
	}
	fmt.Fprintf(&b, "\n  %s.\n", c.Short)
	if !strings.HasPrefix(c.CommandPath(), "gpupool lab") {
		for i, g := range flagGroupsOf(c) {
			if i > 0 {
				fmt.Fprintf(&b, "  %s:\n", g.title)
			}
			fmt.Fprint(&b, flagUsages(g.flags))
		}
	}
	entries := []string{b.String()}
	for _, sub := range c.Commands() {
		if sub.IsAvailableCommand() && c.Name() != "completion" {
			entries = append(entries, referenceEntries(sub)...)
		}
	}
	return entries
}

// TestRunHelp: the everyday flags come first, and every other flag is in a named group.
func TestRunHelp(t *testing.T) {
	groups := flagGroupsOf(base.Child(Root(new(base.Env)), "run"))
	if n := len(strings.Split(flagUsagesUnwrapped(groups[0]), "\n")); n > 12 {
		t.Errorf("run --help starts with %d flags, want at most 12", n)
	}
	if last := groups[len(groups)-1]; last.title == "Other flags" {
		t.Errorf("flags of run that are in no group (see runCmd):\n%s", flagUsagesUnwrapped(last))
	}
}

func flagUsagesUnwrapped(g flagGroup) string { return strings.TrimSpace(g.flags.FlagUsages()) }
