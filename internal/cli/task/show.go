package task

import (
	"context"
	"fmt"
	"io"
	"strings"
	"time"

	"github.com/spf13/cobra"

	"github.com/gpupool/gpupool/client"
	"github.com/gpupool/gpupool/client/apitype"
	"github.com/gpupool/gpupool/internal/cli/format"
	"github.com/gpupool/gpupool/internal/core/work"
)

func (a *app) showCmd() *cobra.Command {
	return &cobra.Command{
		Use:     "show TASK",
		Aliases: []string{"explain"},
		Short:   "Show a task: why it is queued, where it runs, or how it ended",
		Example: `  gpupool show 17
  gpupool show 12[3]         one task of an array
  gpupool show 17 -o json`,
		Args: cobra.ExactArgs(1),
		RunE: a.OnTask(func(ctx context.Context, api *client.Client, id uint64) error {
			x, err := api.Explain(ctx, id)
			if err != nil {
				return err
			}
			return a.Print(x, func(w io.Writer, _ bool) {
				verb := "is"
				if x.Task.Terminal() {
					verb = "has"
					if x.Task.State == "cancelled" {
						verb = "was"
					}
				}
				fmt.Fprintf(w, "task %d of %s %s %s: %s\n", x.Task.ID, x.Task.Tenant, verb,
					a.Colours().State(x.Task.State), format.Printable(format.LocalTimes(x.Message)))
				for _, d := range format.Explanation(x, time.Now()) {
					fmt.Fprintf(w, "  %s\n", format.Printable(d))
				}
				fmt.Fprintln(w)
				writeTaskDetail(w, x)
			})
		}),
	}
}

// fieldWriter returns a function that writes a name and its value in a line, unless the value is empty.
func fieldWriter(w io.Writer) func(name, value string) {
	return func(name, value string) {
		if value != "" {
			fmt.Fprintf(w, "%-10s %s\n", name, format.Printable(value))
		}
	}
}

// writeTaskDetail shows a task's fields, except those that format.Explanation covers.
func writeTaskDetail(w io.Writer, x apitype.Explanation) {
	t := x.Task
	line := fieldWriter(w)
	if t.Index != nil {
		line("array", fmt.Sprintf("%s of %d tasks (%s)", format.TaskRef(t), t.Size, t.ArraySpec))
	}
	line("state", t.State)
	line("reason", x.Code)
	line("name", t.Name)
	line("pool", t.Pool)
	line("priority", t.Priority)
	line("class", t.Class)
	line("request", t.Request)
	if len(t.Members) > 0 {
		line("runs on", t.Kind)
	} else {
		line("ran on", t.Kind)
	}
	if t.CPUs > 0 {
		line("cpus", format.Count(t.CPUs))
	}
	line("command", format.Command(t))
	writeContainerFields(line, t)
	writeSchedulingFields(line, t)
	writeElasticFields(line, t)
	line("restarted", describeRestarts(t))
	if t.Drained > 0 { // This counts the attempts that ended because a GPU was drained or failed.
		line("drained", format.Times(t.Drained))
	}
	if f := t.LastFault; f != nil {
		line("faults", fmt.Sprintf("%d, the last %s (%s) on GPU %d %s ago", t.Faults, f.Code, f.What, f.GPU, format.Ago(f.At)))
	}
	line("submitted", timestamp(&t.Submitted))
	line("started", timestamp(t.Started))
	line("ended", timestamp(t.Ended))
	line("run time", totalRunTime(t))
	if u := t.Consumed; u != nil && u.MaxRSSKiB > 0 {
		line("cpu time", fmt.Sprintf("%.1fs user, %.1fs system", u.UserCPUSeconds, u.SystemCPUSeconds))
		line("max rss", work.FormatMiB(u.MaxRSSKiB>>10))
	}
	if u := t.Consumed; u != nil && u.GPUUtilization != nil {
		line("gpu usage", fmt.Sprintf("%.0f%% mean utilisation, %s peak memory", 100*(*u.GPUUtilization), work.FormatMiB(u.GPUMemoryMiB)))
	}
	if t.Exit != nil {
		line("exit code", fmt.Sprint(t.Exit.Code))
	}
	for _, m := range t.Members {
		where := m.Phase + " on " + m.Host
		if m.Host == "" {
			where = "pending, without a node"
		}
		line(fmt.Sprintf("member %d", m.Member), where)
		for _, s := range m.Slices {
			line("", fmt.Sprintf("%s  %s%s", s.Text, s.Device, usageSuffix(s.Use)))
		}
	}
}

// writeSchedulingFields shows a task's dependencies, start time, output files and time limits.
func writeSchedulingFields(line func(name, value string), t apitype.Task) {
	line("after", format.Numbers(t.After))
	line("after any", format.Numbers(t.AfterAny))
	line("after fail", format.Numbers(t.AfterFailure))
	line("after each", format.Numbers(t.AfterEach))
	if t.Begin != nil && t.Begin.After(t.Submitted) {
		line("begin", t.Begin.Local().Format(time.DateTime))
	}
	line("output", t.OutputFile)
	line("errors", t.ErrorFile)
	line("on end", strings.Join(t.OnEnd, " "))
	line("time limit", t.MaxRuntime)
	line("estimate", t.Estimate)
	if t.Checkpoint != "" {
		line("checkpoint", "every "+t.Checkpoint)
	}
}

func usageSuffix(u *apitype.Use) string {
	if u == nil || u.Compute < 0 { // A negative value was not measured.
		return ""
	}
	return fmt.Sprintf("  %.0f%% busy, %d MiB in use", 100*u.Compute, u.MemoryMiB)
}

func timestamp(t *time.Time) string {
	if t == nil || t.IsZero() {
		return ""
	}
	return fmt.Sprintf("%s (%s ago)", t.Local().Format("2006-01-02 15:04:05"), format.Ago(*t))
}

// writeContainerFields shows the container of a task.
func writeContainerFields(line func(name, value string), t apitype.Task) {
	line("image", t.Image)
	for _, v := range t.Volumes {
		line("volume", work.Volume(v).String())
	}
	line("network", t.Network)
}
