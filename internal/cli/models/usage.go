package models

import (
	"context"
	"encoding/csv"
	"fmt"
	"io"
	"slices"
	"strings"
	"time"

	"github.com/spf13/cobra"

	"github.com/gpupool/gpupool/client"
	"github.com/gpupool/gpupool/client/apitype"
	"github.com/gpupool/gpupool/internal/cli/cmdenv"
	"github.com/gpupool/gpupool/internal/cli/format"
)

func (a *app) modelUsage() *cobra.Command {
	var by []string
	var since, until string
	c := &cobra.Command{
		Use:   "usage",
		Short: "Show requests and tokens by key, tenant or model",
		Args:  cobra.NoArgs,
		Long: `Shows the totals of all requests so far, also those of revoked keys and removed models.
With --since or --until it shows a period of the last 25 months. Refused requests are not counted.
A period is exact while the request log covers it. Before that, it is rounded to days in UTC.
The table and the JSON show cached prompt tokens if an engine has reported any.
The format may be csv too, whose columns depend only on --by.`,
		Example: `  gpupool models usage --by tenant --since 7d
  gpupool models usage --by key,model --since 2026-10-01 --until 2026-12-31 -o csv`,
		PersistentPreRunE: func(*cobra.Command, []string) error { // overrides the root command's check, which rejects csv
			if i := slices.IndexFunc(by, func(s string) bool { return s != "key" && s != "tenant" && s != "model" }); i >= 0 {
				return cmdenv.Usagef("--by: expected key, tenant or model, got %q", by[i])
			}
			return a.CheckOutput("csv")
		},
		RunE: a.WithClient(func(ctx context.Context, api *client.Client, _ []string) error {
			ctx, warn := a.WarnIfIncomplete(ctx)
			defer warn()
			from, to, err := cmdenv.ParsePeriod(since, until, time.Now())
			if err != nil {
				return err
			}
			list, err := api.ModelUsageBetween(ctx, from, to)
			if err != nil {
				return err
			}
			all := apitype.SumUsage(list.Items, by...)
			head, rows := usageTable(all, by)
			if a.Flags.Output == "csv" {
				for _, row := range rows {
					format.EscapeFormulas(row)
				}
				return csv.NewWriter(a.Out).WriteAll(append([][]string{head}, rows...))
			}
			if slices.ContainsFunc(all, func(u apitype.KeyUsage) bool { return u.Cached > 0 }) {
				head = append(head, "cached_tokens")
				for i, u := range all {
					rows[i] = append(rows[i], fmt.Sprint(u.Cached))
				}
			}
			return a.Print(all, func(w io.Writer, _ bool) {
				// Turn the CSV headings into table headings: key_name becomes KEY NAME.
				format.Table(w, strings.Split(strings.ToUpper(strings.ReplaceAll(strings.Join(head, ","), "_", " ")), ","), rows)
			})
		}),
	}
	c.Flags().StringSliceVar(&by, "by", []string{"key"}, "one row for each key, tenant or model, or for each combination")
	c.Flags().StringVar(&since, "since", "", "count only from this time on: 24h or 7d ago, today, or a date")
	c.Flags().StringVar(&until, "until", "", "count only up to this time, in the same forms; a date includes that day")
	return c
}

// usageTable returns CSV headings and rows, with columns only for the dimensions in by.
func usageTable(all []apitype.KeyUsage, by []string) (head []string, rows [][]string) {
	columns := func(tenant, key, name, model string, counts ...string) (row []string) {
		if slices.Contains(by, "tenant") || slices.Contains(by, "key") {
			row = append(row, tenant)
		}
		if slices.Contains(by, "key") {
			row = append(row, key, name)
		}
		if slices.Contains(by, "model") {
			row = append(row, model)
		}
		return append(row, counts...)
	}
	for _, u := range all {
		rows = append(rows, columns(u.Tenant, u.Key, format.Printable(u.KeyName), format.Printable(u.Model), fmt.Sprint(u.Requests),
			fmt.Sprint(u.Failed), fmt.Sprint(u.Prompt), fmt.Sprint(u.Answer)))
	}
	return columns("tenant", "key", "key_name", "model", "requests", "failed", "prompt_tokens", "completion_tokens"), rows
}
