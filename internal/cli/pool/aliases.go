package pool

import (
	"context"
	"fmt"
	"io"

	"github.com/spf13/cobra"

	"github.com/gpupool/gpupool/client"
	"github.com/gpupool/gpupool/client/apitype"
	"github.com/gpupool/gpupool/internal/cli/format"
	"github.com/gpupool/gpupool/internal/core/work"
)

// setModeAlias returns pools set-mode. Like the other commands in this file, it is hidden and kept for compatibility.
func (a *app) setModeAlias() *cobra.Command {
	return &cobra.Command{
		Use:   "set-mode POOL MODE",
		Short: "The same as gpupool pools set POOL --mode MODE",
		Args:  cobra.ExactArgs(2),
		RunE: a.WithClient(func(ctx context.Context, api *client.Client, args []string) error {
			return a.setMode(ctx, api, args[0], args[1])
		}),
	}
}

func (a *app) shadowAlias() *cobra.Command {
	return &cobra.Command{
		Use: "shadow [POOL...]", Short: "Show what pools would allocate in dynamic mode; see also gpupool pools",
		RunE: a.WithClient(func(ctx context.Context, api *client.Client, names []string) error {
			if len(names) == 0 {
				pools, err := api.Pools(ctx)
				if err != nil {
					return err
				}
				for _, p := range pools {
					if p.Mode != string(work.Dynamic) {
						names = append(names, p.Name)
					}
				}
			}
			if len(names) == 0 {
				a.PrintErrln("every pool is dynamic: only static and shadow pools have an estimate")
			}

			all := []apitype.Shadow{}
			for _, name := range names {
				s, err := api.Shadow(ctx, name)
				if err != nil {
					return err
				}
				all = append(all, s)
			}
			return a.Print(all, func(w io.Writer, _ bool) { shadowTable(w, all) })
		}),
	}
}

// shadowTable compares each pool's actual allocation of whole GPUs with an estimate for dynamic mode, which shares
// GPUs and reclaims idle ones. A summary sentence for each pool follows the table.
//
//	FOR            length of the measured period
//	GPUS           actual mean of allocated GPUs
//	DYNAMIC NEEDS  GPUs that dynamic mode would need
//	ON AVERAGE     mean of allocated GPUs in dynamic mode
//	MOVES          how often dynamic mode would have suspended (parked) or resumed (woken) a task
//	IDLE           actual idle fraction of the allocated GPUs
//	IDLE THEN      that fraction in dynamic mode (IdleIf)
func shadowTable(w io.Writer, all []apitype.Shadow) {
	var rows [][]string
	for _, s := range all {
		rows = append(rows, []string{s.Pool, s.Mode, format.Ago(s.Since),
			format.Count(s.GPUs), fmt.Sprint(s.Needed), format.Count(s.Mean), fmt.Sprint(s.Parks + s.Wakes),
			fmt.Sprintf("%.0f %%", 100*s.Idle), fmt.Sprintf("%.0f %%", 100*s.IdleIf)})
	}
	format.Table(w, []string{"POOL", "MODE", "FOR", "GPUS", "DYNAMIC NEEDS", "ON AVERAGE", "MOVES", "IDLE", "IDLE THEN"}, rows)
	for _, s := range all {
		fmt.Fprintln(w, format.Printable(s.Pool+": "+s.Sentence))
	}
}

// lendingAlias returns the command pools lending, which prints a row for each lender and borrower. Its last three
// columns describe how loans were reclaimed:
//
//	ASKED BACK  number of loans that the lender reclaimed (Called)
//	BACK IN     mean time to reclaim a loan (MeanS)
//	AT MOST     longest time to reclaim a loan (LongestS)
func (a *app) lendingAlias() *cobra.Command {
	type loan struct {
		Lender string `json:"lender"`
		apitype.Loan
	}
	return &cobra.Command{
		Use:   "lending",
		Short: "List what pools have lent to each other; see also gpupool pools",
		Args:  cobra.NoArgs,
		RunE: a.WithClient(func(ctx context.Context, api *client.Client, _ []string) error {
			pools, err := api.Pools(ctx)
			if err != nil {
				return err
			}

			loans := []loan{}
			rows := [][]string{}
			for _, p := range pools {
				for _, l := range p.Lent {
					row := []string{p.Name, l.Borrower, format.Count(l.GPUs), format.Count(l.GPUHours), fmt.Sprint(l.Loans), fmt.Sprint(l.Called), "", ""}
					if l.Called > 0 {
						row[6], row[7] = format.Seconds(l.MeanS), format.Seconds(l.LongestS) // BACK IN and AT MOST
					}
					loans = append(loans, loan{p.Name, l})
					rows = append(rows, row)
				}
			}
			if len(loans) == 0 {
				a.PrintErrln("no pool has lent GPUs yet: see pools.borrow_from in the configuration")
			}
			return a.Print(loans, func(w io.Writer, _ bool) {
				format.Table(w, []string{"LENDER", "BORROWER", "GPUS NOW", "GPU HOURS", "LOANS", "ASKED BACK", "BACK IN", "AT MOST"}, rows)
			})
		}),
	}
}
