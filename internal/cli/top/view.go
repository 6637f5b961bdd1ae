package top

import (
	"fmt"
	"io"
	"strings"
	"time"

	tea "charm.land/bubbletea/v2"
	"github.com/charmbracelet/x/ansi"

	"github.com/gpupool/gpupool/internal/cli/cmdenv"
	"github.com/gpupool/gpupool/internal/cli/format"
)

// frameLines counts the lines around the list: header, tabs, status line and key hints.
const frameLines = 4

// The smallest supported terminal.
const (
	minWidth  = 40
	minHeight = 8
)

// View draws the screen.
func (m *model) View() tea.View {
	v := tea.NewView(m.frame())
	v.AltScreen = true
	return v
}

// frame is the screen as text.
func (m *model) frame() string {
	if m.width < minWidth || m.height < minHeight {
		return ansi.Truncate(fmt.Sprintf("%dx%d is too small: the terminal must be at least %dx%d",
			m.width, m.height, minWidth, minHeight), m.width, "")
	}
	lines := []string{m.header(), m.tabLine()}
	bodyLines := m.height - frameLines
	switch {
	case m.help:
		lines = append(lines, fitLines(helpLines(), bodyLines)...)
	case m.detail != nil:
		lines = append(lines, fitLines(strings.Split(m.detail.view.View(), "\n"), bodyLines)...)
	case m.fetchedAt.IsZero():
		lines = append(lines, fitLines([]string{"", "  connecting to " + m.opts.Server + " …"}, bodyLines)...)
	default:
		c := m.cursors[m.tab]
		lines = append(lines, m.table().draw(m.width, bodyLines, c.top, c.row, m.styles)...)
	}
	lines = append(lines, m.statusLine(), m.styles.dim.Render(ansi.Truncate(m.keyLine(), m.width, "…")))
	for i := range lines {
		lines[i] = ansi.Truncate(lines[i], m.width, "…")
	}
	return strings.Join(lines, "\n")
}

// fitLines pads or truncates lines to n lines.
func fitLines(lines []string, n int) []string {
	for len(lines) < n {
		lines = append(lines, "")
	}
	return lines[:n]
}

// header renders the server, the caller, the totals and the time.
func (m *model) header() string {
	caller := m.opts.Self.Role
	if caller == "tenant" {
		caller = m.opts.Self.Tenant
	}
	right := m.opts.Now().Local().Format("15:04:05")
	if m.conn.err != nil {
		right = "NOT CONNECTED " + right
	}
	left := fmt.Sprintf("gpupool %s (%s)", strings.TrimPrefix(m.opts.Server, "http://"), caller)
	if totals := "  " + poolTotals(m.snap); !m.fetchedAt.IsZero() {
		if ansi.StringWidth(left+totals)+len(right) >= m.width { // The totals matter more than the address.
			left = "gpupool"
		}
		left += totals
	}
	return m.styles.title.Render(pad(format.Printable(left), max(m.width-len(right)-1, 0)) + " " + right)
}

func poolTotals(s Snapshot) string {
	var held float64
	var gpus, free, kept, running, waiting, parked int
	for _, p := range s.Pools {
		held += p.HeldGPUs
		gpus += p.GPUs
		free += p.FreeGPUs
		kept += p.KeptGPUs
		running += p.Running
		waiting += p.Waiting
		parked += p.Parked
	}
	out := fmt.Sprintf("%s of %d GPUs allocated, %d free%s; %d running, %d queued", format.Count(held), gpus, free, format.KeptSuffix(kept), running, waiting)
	if parked > 0 {
		out += fmt.Sprintf(", %d parked", parked)
	}
	return out
}

func (m *model) tabLine() string {
	var b strings.Builder
	for t := range tabCount {
		name := fmt.Sprintf(" %d %s ", int(t)+1, t)
		if t == m.tab {
			name = m.styles.cursor.Render("[" + name[1:len(name)-1] + "]")
		}
		b.WriteString(name)
	}
	if f := m.filter.describe(); f != "" {
		b.WriteString("  only " + format.Printable(f))
	}
	return b.String()
}

// statusLine renders the search box, the confirmation prompt, a connection error or a notice, in that precedence.
func (m *model) statusLine() string {
	now := m.opts.Now()
	switch {
	case m.searching:
		return m.input.View()
	case m.confirm != nil:
		t, name := m.confirm.task, ""
		if t.Name != "" {
			name = " (" + t.Name + ")"
		}
		return m.styles.warn.Render(format.Printable(fmt.Sprintf("%s task %s of %s%s? y/n", m.confirm.action,
			format.TaskRef(t), t.Tenant, name)))
	case m.conn.err != nil:
		wait := max(m.conn.retryAt.Sub(now), 0) + time.Second - 1 // Round up when it is shown in seconds.
		text := fmt.Sprintf("retrying in %s: %s", format.Duration(wait), m.conn.err)
		if m.fetching {
			text = "retrying now: " + m.conn.err.Error()
		}
		if !m.fetchedAt.IsZero() {
			text = "as of " + format.Duration(now.Sub(m.fetchedAt)) + " ago; " + text
		}
		return m.styles.bad.Render(format.Printable(text))
	case m.notice != "":
		return format.Printable(m.notice)
	}
	return m.styles.warn.Render(format.Printable(m.rowHint()))
}

// rowHint explains the selected row, or why the list is empty.
func (m *model) rowHint() string {
	c := m.cursors[m.tab]
	switch {
	case m.detail != nil || m.help: // No list is shown.
	case m.tab == poolsTab && c.row < len(m.snap.Pools):
		p := m.snap.Pools[c.row]
		// Show why the pool fell back to static mode, if it did, and any warning.
		return strings.TrimSpace(p.Fallback + " " + p.Warning)
	case m.tab == tasksTab && len(m.tasks) == 0:
		return "no matching tasks: f changes the state filter, esc clears all filters"
	case m.tab == tasksTab:
		t := m.tasks[c.row]
		return format.Reason(t.Reason)
	case m.tab == gpusTab && m.snap.GPUs == nil:
		return "loading GPUs …"
	case m.tab == modelsTab:
		return m.modelMemoryHint()
	}
	return ""
}

func (m *model) keyLine() string {
	switch {
	case m.help:
		return "any key closes this"
	case m.detail != nil && m.detail.id != 0: // the details of a task
		return "j/k scroll  G log  c cancel  p park  w wake  h hold  esc back  ? help"
	case m.detail != nil:
		return "j/k scroll  esc back  ? help"
	case m.tab == tasksTab:
		return fmt.Sprintf("enter detail  / search  f state  t tenant  o pool  s sort: %s  ? help  q quit", m.sort.describe())
	case m.tab == modelsTab:
		return "j/k move  enter worker  / search  █ awake ▒ asleep · free  ? help  q quit"
	case m.tab == gpusTab:
		return "j/k move  enter detail  / search  t tenant  o pool  1-6 views  ? help  q quit"
	case m.tab == eventsTab:
		return "j/k move  enter its task  1-6 or tab views  ? help  q quit"
	}
	return "j/k move  enter its tasks  1-6 or tab views  ? help  q quit"
}

func helpLines() []string {
	return []string{
		"",
		"  1 to 6, tab      pools, GPUs, tasks, tenants, events, models",
		"  j k, arrows      down, up; space and pgup a page; g G the first, the last",
		"  enter            a task: its reason, events and log; a GPU: its allocations;",
		"                   a pool or a tenant: its tasks",
		"  /                search; enter applies it, esc clears it",
		"  f t o            filter tasks by state, tenant, pool",
		"  s S              change the sort column; reverse the order",
		"  esc              clear all filters, or go back",
		"  c p w h          cancel, park, wake, hold or release a task; asks first",
		"  r                refresh",
		"  q                quit, or close the detail view",
		"",
		"  A letter in a GPU's bar is a slice, a dot is free, █ is a whole GPU.",
		"  The view refreshes every 5 s, and about a second after an event.",
	}
}

// table returns the current tab's table.
func (m *model) table() table {
	switch m.tab {
	case poolsTab:
		return poolTable(m.snap.Pools, m.styles)
	case gpusTab:
		return gpuTable(m.gpus, m.styles)
	case tasksTab:
		return taskTable(m.tasks, m.sweeps, m.opts, m.styles)
	case tenantsTab:
		return tenantTable(m.snap.Tenants)
	case modelsTab:
		return modelMemoryTable(m.modelMemory, m.styles)
	}
	return m.eventTable()
}

func (m *model) eventTable() table {
	return table{
		columns: []column{{title: "TIME"}, {title: "KIND", optional: true}, {title: "TASK"}, {title: "TENANT"}, {title: "WHAT"}},
		rows:    len(m.events),
		row: func(i int) []string {
			ev := m.events[len(m.events)-1-i]
			task := ""
			if ev.Task != 0 {
				task = fmt.Sprint(ev.Task)
			}
			return []string{clockTime(ev.At), ev.Kind, task, ev.Tenant, format.Event(ev)}
		},
	}
}

// PrintOnce prints all tables one below the other, each limited to the given width and number of rows.
func PrintOnce(w io.Writer, s Snapshot, o Options, width, rows int) error {
	st := stylesFor(o)
	lines := []string{st.title.Render(format.Printable(poolTotals(s)))}
	type section struct {
		name string
		table
	}
	var sweeps format.Sweeps
	if cmdenv.IsTerminal(w) {
		s.Tasks, sweeps = format.FoldSweeps(s.Tasks)
	}
	sections := []section{
		{"pools", poolTable(s.Pools, st)}, {"GPUs", gpuTable(s.GPUs, st)},
		{"unfinished tasks", taskTable(s.Tasks, sweeps, o, st)}, {"tenants", tenantTable(s.Tenants)},
	}
	if modelMemory := modelMemoryRows(s, ""); len(modelMemory) > 0 {
		sections = append(sections, section{"models", modelMemoryTable(modelMemory, st)})
	}
	for _, x := range sections {
		if x.rows == 0 {
			lines = append(lines, "", "no "+x.name)
			continue
		}
		// Draw from the first row, with one more line for the headings and no cursor (-1).
		lines = append(append(lines, ""), x.draw(width, min(x.rows, rows)+1, 0, -1, st)...)
		if x.rows > rows {
			lines = append(lines, fmt.Sprintf("  and %d more", x.rows-rows))
		}
	}
	for i, l := range lines {
		lines[i] = strings.TrimRight(l, " ")
	}
	_, err := io.WriteString(w, strings.Join(lines, "\n")+"\n")
	return err
}
