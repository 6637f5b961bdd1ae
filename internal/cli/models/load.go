package models

import (
	"context"
	"fmt"
	"io"
	"sync"
	"time"

	"github.com/spf13/cobra"

	"github.com/gpupool/gpupool/client"
	"github.com/gpupool/gpupool/client/apitype"
	"github.com/gpupool/gpupool/internal/cli/cmdenv"
	"github.com/gpupool/gpupool/internal/cli/format"
)

func (a *app) modelLoad() *cobra.Command {
	var detach bool
	c := &cobra.Command{
		Use:   "load NAME",
		Short: "Start or wake a model, and wait until it is ready",
		Args:  cobra.ExactArgs(1),
		Long: `Starts or wakes a model as a request would, and shows its engine's output until it is ready. It
also tries a failed model again at once. The model may sleep later; --pinned keeps it awake.
For a selector, it loads the first target.`,
		RunE: a.WithClient(func(ctx context.Context, api *client.Client, args []string) error {
			if detach {
				m, err := api.LoadModel(ctx, args[0])
				if err != nil {
					return err
				}
				return a.PrintResult(m, "model %s is loading", m.ID)
			}
			m, err := a.loadModel(ctx, api, args[0])
			if err != nil {
				return err
			}
			return a.PrintResult(m, "model %s is %s", m.ID, m.State)
		}),
	}
	c.Flags().BoolVarP(&detach, "detach", "d", false, "return without waiting")
	return c
}

// loadModel loads a model, and writes its progress and its engine's output to standard error.
func (a *app) loadModel(ctx context.Context, api *client.Client, name string) (apitype.Model, error) {
	if m, _ := api.Model(ctx, name); m.IsSelector() { // LoadModel reports any error that matters.
		if target, err := a.loadEngine(ctx, api, m.Targets[0]); err != nil {
			return target, err
		}
		return api.Model(ctx, name)
	}
	return a.loadEngine(ctx, api, name)
}

// loadEngine is loadModel for a model that is no selector.
func (a *app) loadEngine(ctx context.Context, api *client.Client, name string) (apitype.Model, error) {
	progress := &lockedWriter{w: a.Err}
	began := time.Now()
	const noPastLines, follow = -1, true
	if logs, err := api.ModelLogs(ctx, name, noPastLines, follow); err == nil { // LoadModel reports any error that matters.
		var copying sync.WaitGroup
		copying.Go(func() { io.Copy(progress, logs) }) //nolint:errcheck // Close ends it.
		defer copying.Wait()
		defer logs.Close()
	}
	m, err := api.LoadModel(ctx, name)
	if err != nil {
		return m, err
	}
	shown := ""
	m, err = awaitModel(ctx, api, m, func(m apitype.Model) bool {
		if m.Revision != nil && m.Revision.Waits != "" {
			m.Reason = revisionText(m)
		}
		if m.Loading && m.Reason != shown && m.Reason != "" {
			shown = m.Reason
			fmt.Fprintf(progress, "gpupool: loading %s (%s): %s\n", m.ID, time.Since(began).Round(time.Second), m.Reason)
		}
		return !m.Loading && (m.Revision == nil || m.Revision.State != "rolling_out")
	})
	switch {
	case err != nil:
		return m, err
	case m.Revision != nil && m.Revision.State == "failed":
		return m, fmt.Errorf("model %s: %s", m.ID, revisionText(m))
	case m.State == "cold" && m.Reason != "": // "asleep" is success: the model loaded and was then swapped out.
		return m, fmt.Errorf("model %s did not load: %s", m.ID, m.Reason)
	}
	fmt.Fprintf(progress, "gpupool: %s was ready after %s\n", m.ID, time.Since(began).Round(100*time.Millisecond))
	return m, nil
}

// awaitModel polls a model until done reports true.
func awaitModel(ctx context.Context, api *client.Client, m apitype.Model, done func(apitype.Model) bool) (apitype.Model, error) {
	for pause := 20 * time.Millisecond; !done(m); pause = min(pause*5/4, time.Second) {
		select {
		case <-ctx.Done():
			return m, ctx.Err()
		case <-time.After(pause):
		}
		next, err := api.Model(ctx, m.ID)
		if err != nil {
			return m, err
		}
		m = next
	}
	return m, nil
}

type lockedWriter struct {
	mu sync.Mutex
	w  io.Writer
}

func (l *lockedWriter) Write(b []byte) (int, error) {
	l.mu.Lock()
	defer l.mu.Unlock()
	return l.w.Write(b)
}

func (a *app) modelUnload() *cobra.Command {
	var all, detach bool
	c := &cobra.Command{
		Use: "unload {NAME... | --all}", Short: "Stop a model's engines once their requests have finished",
		Long: `Stops a model's engines and frees their GPU and host memory. Running requests finish first. The
model stays defined, and its next request starts it again.`,
		RunE: a.WithClient(func(ctx context.Context, api *client.Client, names []string) error {
			if all == (len(names) > 0) { // Both were given, or neither.
				return cmdenv.Usagef("expected either the names of models or --all")
			}
			return a.unloadModels(ctx, api, names, detach)
		}),
	}
	c.Flags().BoolVar(&all, "all", false, "unload every model that is not pinned")
	c.Flags().BoolVarP(&detach, "detach", "d", false, "return without waiting")
	return c
}

// unloadModels unloads the named models, or all if none is named.
func (a *app) unloadModels(ctx context.Context, api *client.Client, names []string, detach bool) error {
	if len(names) == 0 {
		models, err := api.Models(ctx)
		if err != nil {
			return err
		}
		for _, m := range models {
			if m.HasEngines() && (m.Spec == nil || !m.Spec.StaysAwake()) {
				names = append(names, m.ID)
			}
		}
	}
	models := make([]apitype.Model, len(names))
	for i, name := range names {
		var err error
		if models[i], err = api.UnloadModel(ctx, name); err != nil {
			return err
		}
	}
	for i, m := range models {
		if detach {
			break
		}
		if m.Running > 0 {
			a.PrintErrf("gpupool: waiting for the running requests of %s (%d)\n", m.ID, m.Running)
		}
		var err error
		if models[i], err = awaitModel(ctx, api, m, func(m apitype.Model) bool { return !m.Unloading }); err != nil {
			return err
		}
	}
	return a.Print(models, func(w io.Writer, _ bool) {
		for _, m := range models {
			switch {
			case m.Unloading:
				fmt.Fprintf(w, "model %s is unloading\n", m.ID)
			case m.Waiting+m.Running > 0:
				fmt.Fprintf(w, "model %s was unloaded, and new requests have started it again\n", m.ID)
			default:
				fmt.Fprintf(w, "model %s is unloaded\n", m.ID)
			}
		}
	})
}

func (a *app) modelLogs() *cobra.Command {
	var follow bool
	var tail uint16
	c := &cobra.Command{
		Use:   "logs NAME",
		Short: "Print the output of a model's engines",
		Args:  cobra.ExactArgs(1),
		Long:  `Prints what a model's engines wrote, including those that have failed or stopped recently.`,
		RunE: a.WithClient(func(ctx context.Context, api *client.Client, args []string) error {
			isCut := false
			ctx = client.OnIncomplete(ctx, func(note string) {
				isCut = true
				a.PrintErrln("warning:", format.Printable(note))
			})
			logs, err := api.ModelLogs(ctx, args[0], int(tail), follow)
			if err != nil {
				return err
			}
			defer logs.Close()
			n, err := io.Copy(a.Out, logs)
			if ctx.Err() != nil {
				return nil // Ctrl-C is the normal way to end --follow.
			}
			if n == 0 && err == nil && !isCut {
				a.PrintErrf("gpupool: no engine of %s has written anything; gpupool models show has its state\n", args[0])
			}
			return err
		}),
	}
	c.Flags().BoolVarP(&follow, "follow", "f", false, "keep printing new output, also of engines that start later")
	c.Flags().Uint16VarP(&tail, "tail", "n", 0, "print only the last lines (default: all)")
	return c
}
