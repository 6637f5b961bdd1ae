package top

import (
	"cmp"
	"errors"
	"fmt"
	"strings"
	"time"

	"charm.land/bubbles/v2/viewport"
	tea "charm.land/bubbletea/v2"
	"github.com/charmbracelet/x/ansi"

	"github.com/gpupool/gpupool/client"
	"github.com/gpupool/gpupool/client/apitype"
	"github.com/gpupool/gpupool/internal/cli/format"
	"github.com/gpupool/gpupool/internal/core/work"
)

const maxTimelineEvents = 200

// detailView is the full-screen view of one task or GPU.
type detailView struct {
	id uint64 // the task's ID; 0 for a GPU
	Detail
	loaded   bool
	err      error
	stream   *stream
	timeline []apitype.Event
	gpu      *apitype.GPU
	view     viewport.Model
}

func (m *model) openTask(id uint64) tea.Cmd {
	m.closeDetail()
	// Sequence number 0 starts the stream with all of the task's retained events.
	m.detail = &detailView{id: id, stream: m.follow(id, 0), view: viewport.New()}
	return tea.Batch(m.fetchDetail(), m.detail.stream.next)
}

func (m *model) openGPU(g apitype.GPU) {
	m.closeDetail()
	m.detail = &detailView{gpu: &g, loaded: true, view: viewport.New()}
}

func (m *model) closeDetail() {
	if m.detail != nil && m.detail.stream != nil {
		m.detail.stream.stop()
	}
	m.detail = nil
}

func (m *model) fetchDetail() tea.Cmd {
	if m.detail == nil || m.detail.id == 0 { // A GPU's view has nothing to fetch.
		return nil
	}
	id := m.detail.id
	return func() tea.Msg {
		d, err := m.opts.Source.Detail(m.ctx, id)
		return detailMsg{id, d, err}
	}
}

func (d *detailView) add(evs []apitype.Event) {
	d.timeline = append(d.timeline, evs...)
	d.timeline = d.timeline[max(len(d.timeline)-maxTimelineEvents, 0):]
}

// detailKey handles the keys that scroll or close the detail view.
func (m *model) detailKey(name string) tea.Cmd {
	v := &m.detail.view
	switch name {
	case "esc", "backspace", "left":
		m.closeDetail()
	case "j", "down":
		v.ScrollDown(1)
	case "k", "up":
		v.ScrollUp(1)
	case "pgdown", "space", "ctrl+f":
		v.PageDown()
	case "pgup", "ctrl+b":
		v.PageUp()
	case "g", "home":
		v.GotoTop()
	case "G", "end":
		v.GotoBottom()
	}
	return nil
}

// layout renders the view for the current screen size, keeping the scroll position.
func (d *detailView) layout(m *model) {
	lines := d.taskLines(m)
	if d.gpu != nil {
		lines = gpuLines(*d.gpu)
	}
	for i, l := range lines {
		lines[i] = ansi.Wrap(l, max(m.width-1, 1), "")
	}
	d.view.SetWidth(m.width)
	d.view.SetHeight(max(m.height-frameLines, 1))
	d.view.SetContent(strings.Join(lines, "\n"))
}

func (d *detailView) taskLines(m *model) (out []string) {
	addLine := func(text string, args ...any) { out = append(out, format.Printable(fmt.Sprintf(text, args...))) }
	addHeading := func(s string) { out = append(out, "", m.styles.head.Render(s)) }
	switch {
	case d.err != nil:
		addLine("%s", d.err)
		return out
	case !d.loaded:
		addLine("loading task %d …", d.id)
		return out
	}
	x, now := d.Explanation, m.opts.Now()
	t := x.Task
	addLine("task %s of %s (%s): %s", format.TaskRef(t), t.Tenant, t.State, format.LocalTimes(x.Message))
	for _, line := range format.Explanation(x, now) {
		addLine("  %s", line)
	}
	addLine("  %s", summarizeSpec(t))
	for _, p := range t.Members {
		for _, s := range p.Slices {
			addLine("  member %d is %s on %s: %s%s", p.Member, p.Phase, p.Host, s.Text, utilizationSuffix(s.Use))
		}
	}
	addHeading("Events")
	for _, ev := range d.timeline {
		addLine("%s  %s", clockTime(ev.At), format.Event(ev))
	}
	if len(d.timeline) == 0 {
		addLine("no recent events")
	}
	addHeading("Log")
	switch apiErr, ok := errors.AsType[*client.Error](d.LogErr); {
	case ok && apiErr.Code == work.CodeNotFound, d.LogErr == nil && d.Log == "":
		addLine("no output yet")
	case d.LogErr != nil:
		addLine("%s", d.LogErr)
	}
	for line := range strings.Lines(d.Log) {
		addLine("%s", strings.ReplaceAll(strings.TrimRight(line, "\r\n"), "\t", "    "))
	}
	return out
}

func summarizeSpec(t apitype.Task) string {
	out := []string{t.Request, t.Priority + " priority", "pool " + t.Pool}
	if t.Name != "" {
		out = append([]string{t.Name}, out...)
	}
	if len(t.Command) > 0 {
		out = append(out, strings.Join(t.Command, " "))
	}
	return strings.Join(out, ", ")
}

func utilizationSuffix(u *apitype.Use) string {
	if u == nil || u.Compute < 0 { // A negative value was not measured.
		return ""
	}
	return fmt.Sprintf(", %.0f%% busy", 100*u.Compute)
}

func gpuLines(g apitype.GPU) (out []string) {
	addLine := func(text string, args ...any) { out = append(out, format.Printable(fmt.Sprintf(text, args...))) }
	bar, _ := format.GPUBar(g)
	addLine("GPU %d: %s on %s, pool %s", g.GPU, g.Model, g.Host, g.Pool)
	addLine("  %s, %s %s", g.ID, g.Health, g.Why)
	if g.HealthBy != "" {
		addLine("  set by %s", g.HealthBy)
	}
	if g.Mend != "" {
		addLine("  to fix it once it is empty: %s", g.Mend)
	}
	if f := g.LastFault; f != nil {
		addLine("  %d application faults, the last %s (%s) at %s", g.Faults, f.Code, f.What, clockTime(f.At))
	}
	addLine("  %s %s, %d%% allocated", bar, g.Mode, g.Milli/10) // Milli is in thousandths of a GPU.
	if state := format.GPUState(g); state != "" {
		addLine("  %s", state)
	}
	for _, h := range g.Holders {
		holder := cmp.Or(h.Tenant, "another tenant")
		if h.Task != 0 {
			holder = fmt.Sprintf("task %d of %s (%s)", h.Task, h.Tenant, h.Name)
		}
		addLine("  %s is %s: %s%s", holder, h.Phase, h.Slice.Text, utilizationSuffix(h.Slice.Use))
	}
	return out
}

func clockTime(t time.Time) string { return t.Local().Format("15:04:05") }
