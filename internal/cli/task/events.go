package task

import (
	"context"

	"github.com/spf13/cobra"

	"github.com/gpupool/gpupool/client"
	"github.com/gpupool/gpupool/internal/cli/cmdenv"
)

func (a *app) eventsCmd() *cobra.Command {
	var q client.EventQuery
	var follow bool
	var task string
	var c *cobra.Command
	c = &cobra.Command{
		Use:   "events [TASK]",
		Short: "Show recent events, or follow new ones",
		Args:  cobra.MaximumNArgs(1),
		Example: `  gpupool events 17
  gpupool events | tail
  gpupool events -f        also stream new events`,
		RunE: a.WithClient(func(ctx context.Context, api *client.Client, args []string) error {
			if len(args) > 0 {
				task = args[0]
			} else if task == "0" { // As a flag, it means all tasks.
				task = ""
			}
			if len(args) > 0 || task != "" {
				r, err := cmdenv.ParseShownRef(task)
				if err == nil {
					q.Task, err = a.ResolveOne(ctx, api, r)
				}
				if err != nil {
					return err
				}
			}
			// For compatibility, --after and --task imply following, from that event or from now.
			q.All = !c.Flags().Changed("after") && !c.Flags().Changed("task") // Start with the oldest retained event.
			q.Past = q.All && !follow                                         // Stop after the existing events.
			for ev, err := range api.Events(ctx, q) {
				if err != nil {
					return err
				}
				if err := a.PrintEvent(ev); err != nil {
					return err
				}
			}
			return nil
		}),
	}
	c.Flags().BoolVarP(&follow, "follow", "f", false, "stream new events until interrupted")
	c.Flags().BoolP("all", "a", true, "no effect: this is the default")
	c.Flags().StringVar(&task, "task", "", "follow the events of this task")
	c.Flags().Uint64Var(&q.After, "after", 0, "follow the events after this sequence number")
	cmdenv.HideFlags(c.Flags(), "all", "task", "after")
	return c
}
