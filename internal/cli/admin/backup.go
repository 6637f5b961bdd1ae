package admin

import (
	"fmt"
	"io"

	"github.com/spf13/cobra"

	"github.com/gpupool/gpupool/internal/cli/base"
)

func (a *app) backupCmd() *cobra.Command {
	var file string
	o := JournalOptions{Do: JournalBackup}
	c := &cobra.Command{
		Use: "backup FILE", Short: "Back up the server's data while it runs", Args: cobra.ExactArgs(1),
		Long: `Writes one archive with the journal, tasks' environments, scripts and logs, secrets, tokens, model
usage and the audit log. Only its owner can read it. With - as FILE, it goes to standard output.

Run it on the server's machine, as root or as the server's user.`,
		Example: `  sudo gpupool backup /srv/backups/gpupool.tar.gz
  sudo gpupool backup --no-logs - | age -r "$RECIPIENT" >gpupool.tar.gz.age`,
		RunE: func(c *cobra.Command, args []string) error {
			if args[0] != "-" {
				return a.journal(c.Context(), o, args, file, func(w io.Writer, r JournalReport) {
					fmt.Fprintf(w, "%s holds %d tasks, and the journal up to record %d\n", r.File, r.Tasks, r.Last)
				})
			}
			if base.OnTerminal(a.Out) {
				return base.Usagef("standard output is a terminal: redirect it, or name a file")
			}
			return a.journal(c.Context(), o, args, file, nil)
		},
	}
	c.Flags().StringVar(&file, "config", "", "server configuration file (default: the installed service's)")
	c.Flags().BoolVar(&o.NoLogs, "no-logs", false, "leave out the output of tasks")
	return c
}

func (a *app) restoreCmd() *cobra.Command {
	var file string
	c := &cobra.Command{
		Use: "restore FILE", Short: "Replace the server's data with a backup", Args: cobra.ExactArgs(1),
		Long: `Checks an archive of gpupool backup, preempts the tasks that still run, and replaces the server's
data. What it replaces is kept in the data directory. Stop all servers first.`,
		Example: `  sudo systemctl stop gpupool && sudo gpupool restore gpupool.tar.gz && sudo systemctl start gpupool`,
		RunE: func(c *cobra.Command, args []string) error {
			return a.journal(c.Context(), JournalOptions{Do: JournalRestore}, args, file, func(w io.Writer, r JournalReport) {
				fmt.Fprintf(w, "restored %d tasks from %s, and ended %d that were running. The replaced data is in %s\n", r.Tasks, r.File, r.Ended, r.Kept)
			})
		},
	}
	c.Flags().StringVar(&file, "config", "", "server configuration file (default: the installed service's)")
	return c
}
