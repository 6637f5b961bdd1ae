package models

import (
	"cmp"
	"context"
	"encoding/json"
	"fmt"
	"io"
	"iter"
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
			return a.CheckOutput("csv")
		},
		RunE: a.WithClient(func(ctx context.Context, api *client.Client, _ []string) error {
			if a.Flags.Output == "csv" {
				return format.CSV(a.Out, api.ModelRequests(ctx, ""),
					"at model tenant key key_name status verdict prompt_tokens completion_tokens queue_s start_s wake_s ttft_s paused_s total_s")
			}
			if a.Structured() {
				return a.printRequests(api.ModelRequests(ctx, ""))
			}
			var last []apitype.ModelRequest
			for r, err := range api.ModelRequests(ctx, "24h") {
				if err != nil {
					return err
				}
				last = append(last[max(len(last)-99, 0):], r)
			}
			showRequests(a.Out, a.TableWidth(), last)
			return nil
		}),
	}
}

// printRequests prints a JSON or YAML list one element at a time, because the log can be larger than memory.
func (a *app) printRequests(all iter.Seq2[apitype.ModelRequest, error]) error {
	separator, end := "[", "[]\n"
	for r, err := range all {
		switch {
		case err != nil:
		case a.Flags.Output == "yaml": // Lists in a row are one list.
			err, end = a.Print([]apitype.ModelRequest{r}, nil), ""
		default:
			text, _ := json.MarshalIndent(r, "  ", "  ") // It was decoded from JSON.
			_, err = fmt.Fprintf(a.Out, "%s\n  %s", separator, text)
			separator, end = ",", "\n]\n"
		}
		if err != nil {
			return err
		}
	}
	_, err := io.WriteString(a.Out, end)
	return err
}

func showRequests(w io.Writer, width int, all []apitype.ModelRequest) {
	var rows [][]string
	for _, r := range all {
		row := []string{r.At.Local().Format("15:04:05"), r.Model, r.Tenant, cmp.Or(r.KeyName, r.Key), r.Status, r.Verdict}
		numbers := fmt.Sprintf("%d %d %.2f %.2f %.2f %.2f %.2f %.2f",
			r.Prompt, r.Answer, r.QueueS, r.StartS, r.WakeS, r.TTFTS, r.PausedS, r.TotalS)
		rows = append(rows, append(row, strings.Fields(numbers)...))
	}
	format.FitTable(w, width, strings.Fields("TIME MODEL TENANT KEY STATUS VERDICT IN OUT QUEUE START WAKE TTFT PAUSED TOTAL"),
		rows, "TENANT", "KEY", "IN", "OUT")
}
