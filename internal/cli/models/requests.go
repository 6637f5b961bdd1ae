package models

import (
	"cmp"
	"context"
	"fmt"
	"io"
	"strings"

	"github.com/spf13/cobra"

	"github.com/gpupool/gpupool/client"
	"github.com/gpupool/gpupool/client/apitype"
	"github.com/gpupool/gpupool/internal/cli/format"
)

func (a *app) modelRequests() *cobra.Command {
	return &cobra.Command{
		Use:   "requests",
		Short: "Show the request log, and where each request's time went",
		Args:  cobra.NoArgs,
		Long: `Shows the last 100 requests of the past day. With -o csv or json it prints the whole log, which
gpupool lab plan reads. A tenant sees only its own requests. Prompts and answers are never logged.

Times are in seconds. A request waits in the QUEUE, and for its engine to START or WAKE; TTFT
includes those. PAUSED is how long its engine was swapped out during the answer.`,
		Example: `  gpupool models requests
  gpupool models requests -o csv >requests.csv`,
		PersistentPreRunE: func(*cobra.Command, []string) error { // overrides the root command's check, which rejects csv
			if a.Flags.Output == "csv" {
				return nil
			}
			return a.CheckOutput()
		},
		RunE: a.WithClient(func(ctx context.Context, api *client.Client, _ []string) error {
			if a.Flags.Output == "csv" {
				return format.CSV(a.Out, api.ModelRequests(ctx, ""),
					"at model tenant key key_name status verdict prompt_tokens completion_tokens queue_s start_s wake_s ttft_s paused_s total_s")
			}
			since := "24h"
			if a.Structured() {
				since = ""
			}
			all, err := client.All(api.ModelRequests(ctx, since))
			if err != nil {
				return err
			}
			return a.Print(all, func(w io.Writer, _ bool) { showRequests(w, all[max(len(all)-100, 0):]) })
		}),
	}
}

func showRequests(w io.Writer, all []apitype.ModelRequest) {
	var rows [][]string
	for _, r := range all {
		row := []string{r.At.Local().Format("15:04:05"), r.Model, r.Tenant, cmp.Or(r.KeyName, r.Key), r.Status, r.Verdict}
		numbers := fmt.Sprintf("%d %d %.2f %.2f %.2f %.2f %.2f %.2f",
			r.Prompt, r.Answer, r.QueueS, r.StartS, r.WakeS, r.TTFTS, r.PausedS, r.TotalS)
		rows = append(rows, append(row, strings.Fields(numbers)...))
	}
	format.Table(w, strings.Fields("TIME MODEL TENANT KEY STATUS VERDICT IN OUT QUEUE START WAKE TTFT PAUSED TOTAL"), rows)
}
