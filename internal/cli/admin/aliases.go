package admin

import (
	"fmt"
	"io"
	"os"

	"github.com/spf13/cobra"

	"github.com/gpupool/gpupool/internal/cli/cmdenv"
	"github.com/gpupool/gpupool/internal/cli/systemd"
)

// preferExistingFile resolves the ambiguity between a hidden legacy subcommand (an alias) and a file argument of its
// parent. For example, "gpupool config rules" reads the file ./rules if it exists, and otherwise runs the alias.
func preferExistingFile(aliases []*cobra.Command) []*cobra.Command {
	for _, c := range aliases {
		check, run := c.Args, c.RunE
		isFile := func(args []string) bool {
			info, err := os.Stat(c.Name())
			// Ignore an empty file, because the shell creates one before it runs "config example >example".
			return len(args) == 0 && err == nil && info.Mode().IsRegular() && info.Size() > 0
		}
		c.Args = func(c *cobra.Command, args []string) error {
			if isFile(args) {
				return nil
			}
			return check(c, args)
		}
		c.RunE = func(c *cobra.Command, args []string) error {
			if isFile(args) {
				return c.Parent().RunE(c, []string{c.Name()})
			}
			return run(c, args)
		}
	}
	return aliases
}

// rulesAlias returns the legacy command "config rules [FILE]". FILE is still accepted and validated for compatibility,
// but does not affect the output.
func (a *app) rulesAlias(config *cobra.Command) *cobra.Command {
	c := cmdenv.AliasOfParent(config, "rules [FILE]", cobra.MaximumNArgs(1), "rules")
	c.PreRunE = func(c *cobra.Command, args []string) (err error) {
		if len(args) > 0 {
			_, err = a.checkConfig(c.Context(), args[0])
		}
		return err
	}
	return c
}

func (a *app) compactAlias() *cobra.Command {
	return &cobra.Command{
		Use:   "compact [ADDRESS]",
		Short: "Store a snapshot now and drop the records before it",
		Args:  cobra.MaximumNArgs(1),
		RunE: func(c *cobra.Command, args []string) error {
			return a.runJournal(c, JournalOptions{Operation: JournalCompact}, args, func(w io.Writer, r JournalReport) {
				fmt.Fprintf(w, "%s has a snapshot at record %d; %d records were dropped\n", r.Journal, r.LastSeq, r.Records)
			})
		},
	}
}

func (a *app) serviceStatusAlias() *cobra.Command {
	var s serviceFlags
	c := &cobra.Command{
		Use:   "status",
		Short: "Show whether the service is installed, enabled and active",
		Args:  cobra.NoArgs,
		RunE: func(c *cobra.Command, _ []string) error {
			installer := a.installer(false /* dryRun */)
			unit, err := s.unit(a, installer.InstalledUnit())
			if err != nil {
				return err
			}
			status, err := installer.Status(c.Context(), unit)
			if err != nil {
				return err
			}
			return a.Print(status, func(w io.Writer, _ bool) { serviceStatusText(w, status) })
		},
	}
	c.Flags().StringVar(&s.user, "user", "", "the user that the unit should name")
	c.Flags().StringVar(&s.config, "config", "", "the configuration file that the unit should name")
	return c
}

func serviceStatusText(w io.Writer, s systemd.Status) {
	unit, service := "not installed", "systemd is not running on this machine"
	if s.Installed {
		unit = systemd.UnitFile
	}
	if s.Installed && !s.UpToDate {
		unit += ", not the one that gpupool service install would write with these flags"
	}
	if s.Systemd {
		service = s.Active + ", " + s.Enabled
	}
	fmt.Fprintf(w, "unit     %s\nservice  %s\n", unit, service)
	if s.StatusText != "" {
		fmt.Fprintf(w, "says     %s\n", s.StatusText)
	}
}
