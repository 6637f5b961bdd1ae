package models

import (
	"cmp"
	"context"
	"encoding/json"
	"fmt"
	"io"
	"iter"
	"slices"
	"strings"
	"time"

	"github.com/spf13/cobra"

	"github.com/gpupool/gpupool/client"
	"github.com/gpupool/gpupool/client/apitype"
	"github.com/gpupool/gpupool/internal/cli/cmdenv"
	"github.com/gpupool/gpupool/internal/cli/format"
)

func (a *app) modelRequests() *cobra.Command {
	var only requestFilter
	var since string
	c := &cobra.Command{
		Use:   "requests",
		Short: "Show the request log, and where each request's time went",
		Args:  cobra.NoArgs,
		Long: `Shows the last 100 requests of the past day. With -o csv or json it prints the whole log, which
gpupool lab plan reads. A tenant sees only its own requests. Prompts and answers are never logged.
Refused requests are logged with their cause, up to 60 a minute for each key. --id searches the
whole log for a response's X-Request-Id, which OpenAI's SDKs show as request_id.

Times are in seconds. A request waits in the QUEUE, and for its engine to START or WAKE; TTFT
includes those. PAUSED is how long its engine was swapped out during the answer. IN and OUT are
tokens, and together the context that it used. TOK/S is the speed of the answer.`,
		Example: `  gpupool models requests
  gpupool models requests --failed --model chat
  gpupool models requests --id 5f0c2a9d41b7e863
  gpupool models requests -o csv >requests.csv`,
		PersistentPreRunE: func(*cobra.Command, []string) error { // overrides the root command's check, which rejects csv
			return a.CheckOutput("csv")
		},
		RunE: a.WithClient(func(ctx context.Context, api *client.Client, _ []string) error {
			return a.listRequests(ctx, api, only, since)
		}),
	}
	c.Flags().BoolVar(&only.failed, "failed", false, "only requests that were refused or have failed, with their causes")
	c.Flags().StringVar(&only.model, "model", "", "only requests for this model or selector")
	c.Flags().StringVar(&only.id, "id", "", "only requests with this X-Request-Id, however old")
	c.Flags().StringVar(&only.key, "key", "", "only requests with this key, by its name or ID")
	c.Flags().StringVar(&since, "since", "", "only requests from this time on: 2h or 7d ago, today, or a date")
	return c
}

// listRequests prints the matching requests in the chosen output format.
func (a *app) listRequests(ctx context.Context, api *client.Client, only requestFilter, since string) error {
	ctx, warn := a.WarnIfIncomplete(ctx)
	defer warn()
	from, _, err := cmdenv.ParsePeriod(since, "", time.Now())
	if err != nil {
		return err
	}
	if only.model != "" {
		m, _ := api.Model(ctx, only.model) // It may be an alias, or a name that no model has.
		only.model = cmp.Or(m.ID, only.model)
	}
	if a.Flags.Output == "csv" {
		return format.CSV(a.Out, only.of(api.ModelRequests(ctx, from)),
			"at model tenant key key_name status verdict prompt_tokens completion_tokens queue_s start_s wake_s ttft_s paused_s total_s cause "+
				"id selector skipped")
	}
	if a.Structured() {
		return a.printRequests(only.of(api.ModelRequests(ctx, from)))
	}
	if only.id != "" {
		return a.showRequestsWithID(only.of(api.ModelRequests(ctx, from)), only.id)
	}
	return a.showLastRequests(only.of(api.ModelRequests(ctx, cmp.Or(from, "24h"))), only.failed, since != "")
}

// showLastRequests prints a table of the last 100 requests. With noteOmitted, it says so if there were more.
func (a *app) showLastRequests(all iter.Seq2[apitype.ModelRequest, error], asFailures, noteOmitted bool) error {
	var last []apitype.ModelRequest
	total := 0
	for r, err := range all {
		if err != nil {
			return err
		}
		last = append(last[max(len(last)-99, 0):], r)
		total++
	}
	if asFailures {
		showFailures(a.Out, last)
	} else {
		showRequests(a.Out, a.TableWidth(), last)
	}
	if noteOmitted && total > len(last) {
		a.PrintErrf("these are the last %d of %d requests; -o csv prints all\n", len(last), total)
	}
	return nil
}

// requestFilter selects requests. Its zero value selects all.
type requestFilter struct {
	failed         bool
	model, key, id string
}

func (f requestFilter) matches(r apitype.ModelRequest) bool {
	hasFailed := r.Status != "ok" && r.Status != "left"
	isOfModel := f.model == "" || r.Model == f.model || r.Selector == f.model
	isOfKey := f.key == "" || r.Key == f.key || r.KeyName == f.key
	return (hasFailed || !f.failed) && isOfModel && isOfKey && (f.id == "" || r.ID == f.id)
}

func (f requestFilter) of(all iter.Seq2[apitype.ModelRequest, error]) iter.Seq2[apitype.ModelRequest, error] {
	return func(yield func(apitype.ModelRequest, error) bool) {
		for r, err := range all {
			if (err != nil || f.matches(r)) && !yield(r, err) {
				return
			}
		}
	}
}

// showRequestsWithID prints every match, since a client may send one ID with several requests. The table lacks the
// explanations, so they follow it.
func (a *app) showRequestsWithID(matches iter.Seq2[apitype.ModelRequest, error], id string) error {
	var all []apitype.ModelRequest
	var notes [][]string
	for r, err := range matches {
		if err != nil {
			return err
		}
		all = append(all, r)
		if r.Cause != "" {
			notes = append(notes, []string{arrival(r), "cause", r.Cause})
		}
		if len(r.Skipped) > 0 {
			notes = append(notes, []string{arrival(r), "skipped", r.Skipped.String()})
		}
		if why := r.ExplainTarget(); why != "" {
			notes = append(notes, []string{arrival(r), "why", why})
		}
	}
	if all == nil {
		a.PrintErrf("no logged request has the ID %q; one that is still running, or whose key was not accepted, is not in this log\n", id)
		return nil
	}
	showRequests(a.Out, a.TableWidth(), all)
	if notes != nil {
		format.Table(a.Out, nil, notes)
	}
	return nil
}

// modelColumn names the model of a request, and the selector that chose it.
func modelColumn(r apitype.ModelRequest) string {
	if r.Selector != "" {
		return r.Model + " (via " + r.Selector + ")"
	}
	return cmp.Or(r.Model, "–")
}

// arrival formats the time of a request, with its date if it is over a day ago.
func arrival(r apitype.ModelRequest) string {
	if time.Since(r.At) > 24*time.Hour {
		return r.At.Local().Format("2006-01-02T15:04:05")
	}
	return r.At.Local().Format(time.TimeOnly)
}

func showFailures(w io.Writer, all []apitype.ModelRequest) {
	var rows [][]string
	for _, r := range all {
		rows = append(rows, []string{arrival(r), modelColumn(r), r.Tenant, cmp.Or(r.KeyName, r.Key), r.Status, cmp.Or(r.Cause, "–")})
	}
	format.Table(w, strings.Fields("TIME MODEL TENANT KEY STATUS CAUSE"), rows)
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

// tokensPerSecond formats the speed of some answers, without their waits and pauses, or returns "". The time of an answer
// that was not streamed includes its prefill.
func tokensPerSecond(all ...apitype.ModelRequest) string {
	var tokens, seconds float64
	for _, r := range all {
		n, waited := r.Answer, r.QueueS+r.StartS+r.WakeS
		if r.TTFTS > 0 {
			n, waited = n-1, r.TTFTS
		}
		if took := r.TotalS - waited - r.PausedS; n > 0 && took > 0 {
			tokens += float64(n)
			seconds += took
		}
	}
	if tokens == 0 {
		return ""
	}
	return fmt.Sprintf("%.1f", tokens/seconds)
}

func showRequests(w io.Writer, width int, all []apitype.ModelRequest) {
	var rows [][]string
	for _, r := range all {
		row := []string{arrival(r), modelColumn(r), r.Tenant, cmp.Or(r.KeyName, r.Key), r.Status, r.Verdict}
		numbers := fmt.Sprintf("%d %d %.2f %.2f %.2f %.2f %.2f %.2f",
			r.Prompt, r.Answer, r.QueueS, r.StartS, r.WakeS, r.TTFTS, r.PausedS, r.TotalS)
		rows = append(rows, slices.Concat(row, strings.Fields(numbers), []string{cmp.Or(tokensPerSecond(r), "–")}))
	}
	format.FitTable(w, width, strings.Fields("TIME MODEL TENANT KEY STATUS VERDICT IN OUT QUEUE START WAKE TTFT PAUSED TOTAL TOK/S"),
		rows, "TENANT", "KEY", "IN", "OUT", "VERDICT")
}
