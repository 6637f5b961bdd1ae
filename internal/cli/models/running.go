package models

import (
	"cmp"
	"context"
	"fmt"
	"io"
	"time"

	"github.com/spf13/cobra"

	"github.com/gpupool/gpupool/client"
	"github.com/gpupool/gpupool/client/apitype"
	"github.com/gpupool/gpupool/internal/cli/format"
	"github.com/gpupool/gpupool/internal/core/work"
)

// shownModel is the output of models show.
type shownModel struct {
	apitype.Model
	RunningRequests []apitype.RunningRequest `json:"running_requests,omitempty"`
}

func withRunningRequests(ctx context.Context, api *client.Client, m apitype.Model) shownModel {
	running, _ := api.RunningRequests(ctx, m.ID) // The caller may lack the right, or the server the route.
	return shownModel{m, running}
}

// showRunning lists the oldest requests, among which a runaway answer would be.
func showRunning(w io.Writer, all []apitype.RunningRequest) {
	const maxRows = 10
	if len(all) == 0 {
		return
	}
	var rows [][]string
	for _, r := range all[:min(len(all), maxRows)] {
		age := work.Seconds(r.AgeS).Round(time.Second)
		tokensOut := "–" // Those of an answer that is not streamed are unknown until it ends.
		if r.Answer > 0 {
			tokensOut = fmt.Sprint(r.Answer)
		}
		rows = append(rows, []string{cmp.Or(r.KeyName, r.Key), r.Tenant, age.String(), fmt.Sprint(r.Prompt), tokensOut})
	}
	fmt.Fprintln(w, "\nRunning requests:")
	format.Table(w, []string{"KEY", "TENANT", "AGE", "TOKENS IN", "TOKENS OUT"}, rows)
	if len(all) > maxRows {
		fmt.Fprintf(w, "%d more are listed by -o json.\n", len(all)-maxRows)
	}
}

// withForce adds --force to models unload.
func (a *app) withForce(unload *cobra.Command) *cobra.Command {
	unload.Long += `

With --force, running requests end at once with an error. That also works for a pinned model, which
stays awake, and for the last requests of a model that was removed. models show lists them.`
	force := unload.Flags().Bool("force", false, "end its running requests with an error")
	graceful := unload.RunE
	unload.RunE = func(c *cobra.Command, names []string) error {
		all, _ := c.Flags().GetBool("all") // Both flags exist.
		detach, _ := c.Flags().GetBool("detach")
		if !*force || all == (len(names) > 0) {
			return graceful(c, names)
		}
		return a.WithClient(func(ctx context.Context, api *client.Client, names []string) error {
			return a.forceUnload(ctx, api, names, detach)
		})(c, names)
	}
	return unload
}

func canUnload(m apitype.Model) bool {
	return m.HasEngines() && m.Spec != nil && !m.Spec.StaysAwake()
}

// forceUnload ends the requests of the named models, or of all that can be unloaded if none is named.
func (a *app) forceUnload(ctx context.Context, api *client.Client, names []string, detach bool) error {
	if len(names) == 0 {
		all, err := api.Models(ctx)
		if err != nil {
			return err
		}
		for _, m := range all {
			if m.AliasOf == "" && (m.Spec == nil || canUnload(m)) { // Without a spec, the caller is no operator, and must get the refusal.
				names = append(names, m.ID)
			}
		}
	}
	var err error
	models := make([]apitype.Model, len(names))
	for i, name := range names {
		if models[i], err = api.ForceUnloadModel(ctx, name); err != nil {
			return err
		}
	}
	for i, m := range models {
		if detach || !canUnload(m) {
			continue
		}
		if models[i], err = awaitModel(ctx, api, m, func(m apitype.Model) bool { return !m.Unloading }); err != nil {
			return err
		}
	}
	return a.Print(models, func(w io.Writer, _ bool) {
		for _, m := range models {
			fmt.Fprintf(w, "the running requests of model %s were ended, and %s\n", m.ID, stateAfterForce(m))
		}
	})
}

func stateAfterForce(m apitype.Model) string {
	switch {
	case m.Remote:
		return "it takes new ones"
	case m.Base != "":
		return "its base model goes on"
	case m.Spec != nil && m.Spec.StaysAwake():
		return "it stays awake, because it is pinned or has minimum replicas"
	case m.Unloading:
		return "it is unloading"
	case m.Waiting+m.Running > 0:
		return "new requests have started it again"
	}
	return "it is unloaded"
}
