package models

import (
	"cmp"
	"context"
	"encoding/csv"
	"fmt"
	"io"
	"maps"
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
	var since string
	c := &cobra.Command{
		Use:   "usage",
		Short: "Show requests and tokens by key, tenant or model",
		Args:  cobra.NoArgs,
		Long: `Shows the totals of all requests so far, also those of revoked keys and removed models.
With --since it adds up the request log, which holds about a million requests.
The format may be csv too.`,
		Example: `  gpupool models usage --by tenant --since 7d
  gpupool models usage --by key,model -o csv`,
		PersistentPreRunE: func(*cobra.Command, []string) error { // overrides the root command's check, which rejects csv
			if i := slices.IndexFunc(by, func(s string) bool { return s != "key" && s != "tenant" && s != "model" }); i >= 0 {
				return cmdenv.Usagef("--by: expected key, tenant or model, got %q", by[i])
			}
			return a.CheckOutput("csv")
		},
		RunE: a.WithClient(func(ctx context.Context, api *client.Client, _ []string) error {
			all, err := api.ModelUsage(ctx)
			if err == nil && since != "" {
				all, err = a.usageSince(ctx, api, since, all)
			}
			if err != nil {
				return err
			}
			all = sumUsage(all, by)
			head, rows := usageTable(all, by)
			if a.Flags.Output == "csv" {
				for _, row := range rows {
					format.EscapeFormulas(row)
				}
				return csv.NewWriter(a.Out).WriteAll(append([][]string{head}, rows...))
			}
			return a.Print(all, func(w io.Writer, _ bool) {
				// Turn the CSV headings into table headings: key_name becomes KEY NAME.
				format.Table(w, strings.Split(strings.ToUpper(strings.ReplaceAll(strings.Join(head, ","), "_", " ")), ","), rows)
			})
		}),
	}
	c.Flags().StringSliceVar(&by, "by", []string{"key"}, "one row for each key, tenant or model, or for each combination")
	c.Flags().StringVar(&since, "since", "", "count only from this time on: 24h or 7d ago, today, or a date")
	return c
}

// usageSince adds up the request log. It warns if the totals show that the period's first requests may have left it.
func (a *app) usageSince(ctx context.Context, api *client.Client, text string, totals []apitype.KeyUsage) ([]apitype.KeyUsage, error) {
	since, err := cmdenv.ParsePastTime(text, time.Now())
	if err != nil {
		return nil, cmdenv.Usagef("--since: %w", err)
	}
	sums, oldest, missing := map[[3]string]apitype.KeyUsage{}, time.Now(), cmp.Or(sumUsage(totals, nil)...).Requests
	for r, err := range api.ModelRequests(ctx, since.UTC().Format(time.RFC3339Nano)) {
		if err != nil {
			return nil, err
		}
		x := apitype.ModelUsage{Tenant: r.Tenant, Requests: 1, Prompt: int64(r.Prompt), Answer: int64(r.Answer)}
		if r.Status != "ok" && r.Status != "left" {
			x.Failed = 1
		}
		if r.Verdict != "" {
			x.Judged = 1
		}
		if r.Verdict == "good" {
			x.Good = 1
		}
		row := [3]string{r.Tenant, r.Key, r.Model}
		sums[row] = apitype.KeyUsage{ModelUsage: x.Plus(sums[row].ModelUsage), Key: r.Key, KeyName: r.KeyName, Model: r.Model}
		missing--
	}
	for r, readErr := range api.ModelRequests(ctx, "") {
		oldest, err = r.At, readErr
		break
	}
	if missing > 0 && oldest.After(since) {
		a.PrintErrf("warning: the request log begins at %s, so up to %d earlier requests are not counted\n", oldest.Local().Format(time.DateTime), missing)
	}
	return slices.Collect(maps.Values(sums)), err // map order is irrelevant: sumUsage sorts them
}

// sumUsage groups the rows by the given dimensions and sums each group. A key implies its tenant.
func sumUsage(all []apitype.KeyUsage, by []string) []apitype.KeyUsage {
	for i := range all {
		if !slices.Contains(by, "model") {
			all[i].Model = ""
		}
		if !slices.Contains(by, "key") {
			all[i].Key, all[i].KeyName = "", ""
			if !slices.Contains(by, "tenant") {
				all[i].Tenant = ""
			}
		}
	}
	compare := func(a, b apitype.KeyUsage) int {
		return cmp.Or(cmp.Compare(a.Tenant, b.Tenant), cmp.Compare(a.Key, b.Key), cmp.Compare(a.Model, b.Model))
	}
	sums := []apitype.KeyUsage{}
	for _, u := range slices.SortedFunc(slices.Values(all), compare) {
		if last := len(sums) - 1; last >= 0 && compare(sums[last], u) == 0 {
			sums[last].ModelUsage = u.Plus(sums[last].ModelUsage)
		} else {
			sums = append(sums, u)
		}
	}
	return sums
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
		rows = append(rows, columns(u.Tenant, u.Key, format.Printable(u.KeyName), u.Model, fmt.Sprint(u.Requests),
			fmt.Sprint(u.Failed), fmt.Sprint(u.Prompt), fmt.Sprint(u.Answer)))
	}
	return columns("tenant", "key", "key_name", "model", "requests", "failed", "prompt_tokens", "completion_tokens"), rows
}
