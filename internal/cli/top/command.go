package top

import (
	"cmp"
	"context"
	"os"
	"time"

	"github.com/spf13/cobra"

	"github.com/gpupool/gpupool/client"
	"github.com/gpupool/gpupool/internal/cli/cmdenv"
)

// onceRows is the number of rows of each table that top --once prints.
const onceRows = 40

// Commands returns gpupool top.
func Commands(env *cmdenv.Env) []*cobra.Command {
	var once bool
	c := &cobra.Command{
		Use:   "top",
		Short: "Watch pools, GPUs, tasks, tenants and events live",
		Args:  cobra.NoArgs,
		Long: `A live view of pools, GPU allocations, tasks, tenants, events and the GPU memory of models. ? lists
the keys and q quits. Tasks can be cancelled, parked, woken and held from the list. With --once, or
without a terminal, it prints the first rows of each table and exits (-o json prints all rows).`,
		RunE: env.WithClient(func(ctx context.Context, api *client.Client, _ []string) error { return watch(ctx, env, api, once) }),
	}
	c.Flags().BoolVar(&once, "once", false, "print one frame and exit")
	return []*cobra.Command{c}
}

func watch(ctx context.Context, env *cmdenv.Env, api *client.Client, once bool) error {
	self, err := api.Whoami(ctx)
	if err != nil {
		return err
	}
	o := Options{
		Source: apiSource{api},
		Server: api.Server(),
		Self:   self,
		Colour: bool(env.Colours()),
		Out:    env.Out,
		In:     env.In,
		Now:    time.Now,
	}
	live := cmdenv.IsTerminal(env.In) && cmdenv.IsTerminal(env.Out) && os.Getenv("TERM") != "dumb"
	if once || !live || env.Structured() {
		if !once && !live && !env.Structured() {
			env.PrintErrln("no interactive terminal: printing one frame, as with --once")
		}
		s, err := o.Source.Fetch(ctx, Query{GPUs: true, Models: true})
		if err != nil {
			return err
		}
		if env.Structured() {
			return env.Print(s, nil)
		}
		return PrintOnce(env.Out, s, o, cmp.Or(cmdenv.Width(env.Out), 120), onceRows)
	}
	return Run(ctx, o)
}
