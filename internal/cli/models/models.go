// Package models implements gpupool models. It adds, changes, loads and lists the models behind the endpoint.
package models

import (
	"cmp"
	"context"
	"fmt"
	"io"
	"slices"
	"strings"
	"time"

	"github.com/spf13/cobra"
	"mvdan.cc/sh/v3/syntax"

	"github.com/gpupool/gpupool/client"
	"github.com/gpupool/gpupool/client/apitype"
	"github.com/gpupool/gpupool/internal/cli/cmdenv"
	"github.com/gpupool/gpupool/internal/cli/format"
	"github.com/gpupool/gpupool/internal/core/work"
)

// app holds the commands of this package.
type app struct {
	*cmdenv.Env
	releaseDownload func()   // see holdDownload
	advised         []string // see adviseOnEngine
}

// Commands returns gpupool models.
func Commands(env *cmdenv.Env) []*cobra.Command {
	return []*cobra.Command{(&app{Env: env}).modelsCmd()}
}

func (a *app) modelsCmd() *cobra.Command {
	c := &cobra.Command{
		Use:     "models",
		Aliases: []string{"model"},
		Short:   "Serve models behind one OpenAI-compatible endpoint",
		Args:    cobra.NoArgs,
		Long: `Models share the pool's GPUs behind one OpenAI-compatible endpoint at the server's address. As many
are awake on a GPU as fit in its memory; the others sleep in host memory or are cold.

The list is followed by each GPU's memory by model. In a pipe that part goes to standard error,
unless -o wide is given, which also keeps the columns that a narrow terminal drops.`,
		RunE: a.WithClient(func(ctx context.Context, api *client.Client, _ []string) error {
			list, err := api.ModelList(ctx)
			if err != nil {
				return err
			}
			return a.Print(list.Data, func(w io.Writer, wide bool) {
				if len(list.Data) == 0 {
					a.PrintErrln("no models yet: gpupool models add NAME SOURCE")
					return
				}
				var rows [][]string
				for _, m := range list.Data {
					rows = append(rows, []string{m.ID, stateOf(m), workerTasks(m), fmt.Sprint(m.Running), fmt.Sprint(m.Waiting), totalTokens(m),
						memoryColumn(m, list.GPUs), switchColumn(m, list.GPUs), cacheColumn(m), cmp.Or(reasonOf(m), "–")})
				}
				// ANSWERING and WAITING count running and queued requests. NEXT SWITCH is the expected time to wake.
				format.FitTable(w, a.TableWidth(),
					[]string{"MODEL", "STATE", "TASKS", "ANSWERING", "WAITING", "TOKENS", "GPU MEMORY", "NEXT SWITCH", "KV CACHE", "REASON"},
					rows, "TASKS", "TOKENS", "KV CACHE", "NEXT SWITCH", "GPU MEMORY")
				if !wide && !cmdenv.IsTerminal(a.Out) { // Keep piped standard output to one line per model.
					w = a.Err
				}
				showWarmUp(w, list.Data)
				showGPUMemory(w, a.TableWidth(), list.GPUs)
				showNeeds(w, list.Needs)
				showContextAdvice(w, list)
				for _, warning := range list.Warnings {
					a.PrintErrln("warning:", warning)
				}
			})
		}),
	}
	ls := *c
	ls.Use = "list"
	ls.Aliases = []string{"ls"}
	ls.Short = "List models"
	ls.Long = ""
	c.AddCommand(&ls, a.modelAdd(), a.modelChat(), a.modelFiles(), a.modelSet(), a.modelImport(), a.modelShow(), a.modelUsage(), a.modelRequests(),
		a.modelHistory(), a.modelUndo(), a.modelRestart(), a.modelExport(), a.modelLoad(),
		a.withForce(a.modelUnload()), a.modelLogs(), a.modelRemove())
	return c
}

// stateOf returns a model's state, with its target during a transition, as in "asleep → awake". Copies are the
// replicas, and Changes is the state that a replica is moving to.
func stateOf(m apitype.Model) string {
	for _, c := range m.Copies {
		if c.Changes != "" && c.Changes != m.State {
			return m.State + " → " + c.Changes
		}
	}
	return m.State
}

// reasonOf returns the explanation of a model's state. During a cold start, it is preceded by the progress.
func reasonOf(m apitype.Model) string {
	for _, c := range m.Copies {
		if m.State == "cold" && c.StartS > 0 { // During a start, StartS is the expected seconds and StartingS the elapsed.
			return strings.TrimSuffix(fmt.Sprintf("starting, %.0f s of about %.0f s; %s", c.StartingS, c.StartS, m.Reason), "; ")
		}
	}
	text := revisionText(m)
	if r := m.Revision; r != nil && r.State == "failed" {
		if m.State == "cold" {
			text = "its new revision failed, so its next start uses the previous one: " + r.Failure
		}
		if m.Reason != "" && !strings.Contains(m.Reason, r.Failure) { // An old failure must not hide a new one.
			return m.Reason + "; " + text
		}
	}
	return cmp.Or(text, m.Reason, residentText(m), selectorText(m))
}

// residentText counts the replicas that have their GPUs to themselves, or returns "".
func residentText(m apitype.Model) string {
	n := 0
	for _, c := range m.Copies {
		if c.Resident {
			n++
		}
	}
	switch n {
	case 0:
		return ""
	case 1:
		return "resident: 1 replica has its own GPUs"
	}
	return fmt.Sprintf("resident: %d replicas have their own GPUs", n)
}

// revisionText describes a rollout that is under way or has failed, or returns "".
func revisionText(m apitype.Model) string {
	switch r := cmp.Or(m.Revision, &apitype.ModelRevision{}); r.State {
	case "failed":
		return "its new revision failed, so the previous one keeps serving: " + r.Failure
	case "rolling_out":
		if r.Waits != "" {
			return "its new revision waits, so the previous one keeps serving: " + r.Waits
		}
		return "rolling out its new revision, which takes over once it answers"
	}
	return ""
}

// showWarmUp counts the models by state, while any is starting.
func showWarmUp(w io.Writer, all []apitype.Model) {
	var warm, starting, cold int
	for _, m := range all {
		switch {
		case m.AliasOf != "" || !m.HasEngines():
		case m.State != "cold":
			warm++
		case slices.ContainsFunc(m.Copies, func(c apitype.ModelCopy) bool { return c.StartS > 0 }):
			starting++
		default:
			cold++
		}
	}
	if starting > 0 {
		fmt.Fprintf(w, "\nWarming up: %d of %d models are awake or asleep, %d starting, %d cold.\n",
			warm, warm+starting+cold, starting, cold)
	}
}

// workerTasks lists the task IDs of the workers that host a model.
func workerTasks(m apitype.Model) string {
	var ids []string
	for _, c := range m.Copies {
		if c.State != "cold" || c.Changes != "" {
			ids = append(ids, fmt.Sprint(c.Task))
		}
	}
	return cmp.Or(strings.Join(ids, " "), "–")
}

func totalTokens(m apitype.Model) string {
	n := int64(0)
	for _, u := range m.Usage {
		n += u.Prompt + u.Answer // prompt and completion tokens
	}
	return fmt.Sprint(n)
}

func (a *app) modelShow() *cobra.Command {
	return &cobra.Command{
		Use:   "show NAME",
		Short: "Show a model's state, definition and usage",
		Args:  cobra.ExactArgs(1),
		RunE: a.WithClient(func(ctx context.Context, api *client.Client, args []string) error {
			m, err := api.Model(ctx, args[0])
			if err != nil {
				return err
			}
			shown := withRunningRequests(ctx, api, m)
			return a.Print(shown, func(w io.Writer, _ bool) {
				showModel(w, m, recentRequests(ctx, api, m.ID))
				showRunning(w, shown.RunningRequests)
			})
		}),
	}
}

// recentRequests samples a model's requests of the last hour. It returns none if the caller may not read the log.
func recentRequests(ctx context.Context, api *client.Client, model string) (sample []apitype.ModelRequest) {
	left := 2000 // A busy server's log would take long to read.
	for r, err := range api.ModelRequests(ctx, "1h") {
		if left--; err != nil || left < 0 {
			break
		}
		if r.Model == model {
			sample = append(sample, r)
		}
	}
	return sample
}

func showModel(w io.Writer, m apitype.Model, recent []apitype.ModelRequest) {
	if m.IsSelector() {
		format.Table(w, nil, selectorRows(m))
		return
	}
	rows := [][]string{{"Model", m.ID}, {"State", stateOf(m)}, {"Requests", fmt.Sprintf("%d running, %d waiting", m.Running, m.Waiting)}}
	if reason := reasonOf(m); reason != "" {
		rows = append(rows, []string{"Reason", reason})
	}
	if m.Kind != "" {
		rows = append(rows, []string{"Kind", m.Kind})
	}
	if m.ContextLength > 0 {
		rows = append(rows, []string{"Context", contextText(m)})
	}
	if speed := tokensPerSecond(recent...); speed != "" {
		rows = append(rows, []string{"Speed", speed + " tokens/s for a request, in the last hour"})
	}
	if len(m.Aliases) > 0 {
		rows = append(rows, []string{"Aliases", strings.Join(m.Aliases, ", ")})
	}
	for _, r := range m.History {
		if r.Serving {
			text := fmt.Sprintf("%d (%s)", r.Number, r.State)
			if last := latestRevision(m); !last.Serving {
				text = fmt.Sprintf("%d (%s), shown below; engines get revision %s", last.Number, last.State, text)
			}
			rows = append(rows, []string{"Revision", text})
		}
	}
	rows = append(rows, specRows(m)...)
	if r := m.Revision; r != nil && r.Previous != nil {
		rows = append(rows, []string{"Last worked", strings.TrimSpace(r.Previous.Image + " " + format.List(r.Previous.Command, " ", shellWord))})
	}

	for _, c := range m.Copies {
		rows = append(rows, []string{"Replica", replicaText(c)})
	}
	rows = append(rows, tenantRows(m)...)
	rows = append(rows, []string{"Added", time.Unix(m.Created, 0).Format("2006-01-02 15:04")})
	for _, t := range m.Transitions {
		rows = append(rows, []string{"Transition", fmt.Sprintf("%s %s (%s)", t.At.Local().Format("01-02 15:04:05"), t.Phase, t.Why())})
	}
	format.Table(w, nil, rows)
}

func replicaText(c apitype.ModelCopy) string {
	text := fmt.Sprintf("%s in task %d on %s", c.State, c.Task, c.Host)
	if c.Version != "" {
		text += ", version " + c.Version
	}
	if c.Changes != "" {
		text += ", changing to " + c.Changes
	}
	if c.Why != "" {
		text += ": " + c.Why
	}
	return text
}

// tenantRows lists each tenant's requests, followed by the share of all that were good.
func tenantRows(m apitype.Model) (rows [][]string) {
	var withinSLO, evaluated int64
	for _, u := range m.Usage {
		rows = append(rows, []string{
			"Tenant " + u.Tenant,
			fmt.Sprintf("%d requests, %d failed; %d tokens in, %d out", u.Requests, u.Failed, u.Prompt, u.Answer),
		})
		withinSLO += u.Good
		evaluated += u.Judged
	}
	if evaluated > 0 {
		rows = append(rows, []string{
			"Good requests",
			fmt.Sprintf("%.1f %% of %d (streamed in full within the SLOs, with no gap over 1 s)",
				100*float64(withinSLO)/float64(evaluated), evaluated),
		})
	}
	return rows
}

// shellWord quotes a word so that it can be pasted into a shell, which would otherwise expand $PORT.
func shellWord(word string) string {
	quoted, _ := syntax.Quote(word, syntax.LangBash) // It fails only for a zero byte, which the API refuses.
	return quoted
}

// specRows returns table rows for a model's definition and memory fit. The server sends these only to operators.
func specRows(m apitype.Model) (rows [][]string) {
	s, fit := m.Spec, cmp.Or(m.Fit, &apitype.ModelFit{})
	switch {
	case s == nil:
		return nil
	case s.IsRemote():
		rows = [][]string{{"URL", s.URL}}
	case s.Base != "":
		rows = [][]string{{"Base", s.Base}, {"Adapter", s.Adapter}}
	default:
		rows = [][]string{
			{"Engine", cmp.Or(fit.Engine, s.Engine, "command")},
			{"GPUs", cmp.Or(s.GPUs, "sized automatically")},
		}
	}
	for _, row := range [][]string{
		{"Source", cmp.Or(s.Source, latestRevision(m).Spec.Source)}, {"Command", strings.Join(s.Command, " ")},
		{"Upstream name", s.UpstreamName}, {"User", m.RunsAs}, {"Image", s.Image}, {"Volumes", strings.Join(s.Volumes, ", ")}, {"Directory", s.Dir}, {"Secrets", strings.Join(s.Secrets, ", ")},
		{"Idle TTL", s.TTL}, {"Start timeout", s.StartTimeout}, {"Wait timeout", s.WaitTimeout}, {"Stall timeout", s.StallTimeout}, {"For", strings.Join(s.Tenants, ", ")},
		{"Strips", strings.Join(s.StripParams, ", ")}, {"Unloads", strings.Join(s.Unloads, ", ")}, {"Node selector", work.FormatSelector(s.NodeSelector)},
	} {
		if row[1] != "" {
			rows = append(rows, row)
		}
	}
	if len(s.DefaultParams) > 0 {
		rows = append(rows, []string{"Defaults", fieldText(*s, "default_params")})
	}
	if len(s.SetParams) > 0 {
		rows = append(rows, []string{"Parameters", fieldText(*s, "set_params")})
	}
	if len(s.Presets) > 0 {
		rows = append(rows, []string{"Presets", fieldText(*s, "presets")})
	}
	for _, line := range fitLines(m.Fit) {
		rows = append(rows, []string{map[bool]string{false: "Memory", true: "Remote"}[m.Remote], line})
	}
	for _, warning := range fit.Warnings {
		if warning != m.Reason {
			rows = append(rows, []string{"Warning", warning})
		}
	}
	return rows
}
