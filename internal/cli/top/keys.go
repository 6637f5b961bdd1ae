package top

import (
	"strings"

	tea "charm.land/bubbletea/v2"

	"github.com/gpupool/gpupool/client/apitype"
)

// handleKey routes a key press to the search box, the confirmation prompt, or the current view.
func (m *model) handleKey(k tea.KeyPressMsg) tea.Cmd {
	name := k.String()
	switch {
	case name == "ctrl+c":
		return tea.Quit
	case m.searching:
		return m.searchKey(k)
	case m.confirm != nil:
		return m.confirmKey(name)
	case m.help: // any key closes it
		m.help = false
		return nil
	}
	switch name {
	case "q":
		if m.detail != nil {
			m.closeDetail()
			return nil
		}
		return tea.Quit
	case "?":
		m.help = true
		return nil
	case "c", "p", "w", "h":
		return m.promptAction(name)
	case "r":
		return m.refreshNow()
	}
	if m.detail != nil {
		return m.detailKey(name)
	}
	if m.moveCursor(name) {
		return nil
	}
	return m.viewKey(name)
}

// moveCursor handles a navigation key, and reports whether name was one.
func (m *model) moveCursor(name string) bool {
	c, page := &m.cursors[m.tab], m.visibleRows()
	targets := map[string]int{
		"j": c.row + 1, "down": c.row + 1,
		"k": c.row - 1, "up": c.row - 1,
		"g": 0, "home": 0,
		"G": m.rows(), "end": m.rows(),
		"pgdown": c.row + page, "space": c.row + page, "ctrl+f": c.row + page,
		"pgup": c.row - page, "ctrl+b": c.row - page,
	}
	row, ok := targets[name]
	if ok {
		c.moveTo(row, m.rows(), page)
	}
	return ok
}

// viewKey handles the keys that switch tabs, filter and sort.
func (m *model) viewKey(name string) tea.Cmd {
	switch name {
	case "1", "2", "3", "4", "5", "6":
		return m.switchTab(tab(name[0] - '1'))
	case "tab", "right", "l":
		return m.switchTab((m.tab + 1) % tabCount)
	case "shift+tab", "left":
		return m.switchTab((m.tab + tabCount - 1) % tabCount)
	case "/":
		m.searching = true
		m.input.SetValue(m.filter.text)
		return m.input.Focus()
	case "enter":
		return m.openSelected()
	case "s":
		m.sort.by = (m.sort.by + 1) % len(orders())
	case "S":
		m.sort.reversed = !m.sort.reversed
	case "f":
		m.filter.state = (m.filter.state + 1) % len(stateFilters())
		if m.filter.wantsEnded() {
			m.refilter()
			return m.refreshNow()
		}
	case "t":
		m.filter.tenant = nextName(m.filter.tenant, m.snap.Tenants, func(t apitype.Tenant) string { return t.Name })
	case "o":
		m.filter.pool = nextName(m.filter.pool, m.snap.Pools, func(p apitype.Pool) string { return p.Name })
	case "esc":
		m.filter = filter{}
	default:
		return nil
	}
	m.refilter()
	return nil
}

func (m *model) switchTab(t tab) tea.Cmd {
	m.tab = t
	if t == gpusTab || t == modelsTab {
		return m.refreshNow() // GPUs and models are fetched only while their tab is shown.
	}
	return nil
}

// refreshNow starts a refresh, or marks the snapshot stale if one is in flight.
func (m *model) refreshNow() tea.Cmd {
	if m.fetching {
		m.stale = true
		return nil
	}
	return m.refresh()
}

// searchKey handles a key while the search box has the focus.
func (m *model) searchKey(k tea.KeyPressMsg) (cmd tea.Cmd) {
	switch k.String() {
	case "enter":
		m.searching = false
		m.input.Blur()
		return nil
	case "esc":
		m.searching = false
		m.input.Blur()
		m.input.SetValue("")
	default:
		m.input, cmd = m.input.Update(k)
	}
	m.filter.text = strings.ToLower(m.input.Value())
	m.refilter()
	return cmd
}

// openSelected opens the details of the selected row, or the tasks of the selected pool or tenant.
func (m *model) openSelected() tea.Cmd {
	row := m.cursors[m.tab].row
	if row >= m.rows() {
		return nil
	}
	switch m.tab {
	case poolsTab:
		m.filter = filter{pool: m.snap.Pools[row].Name}
		m.tab = tasksTab
	case tenantsTab:
		m.filter = filter{tenant: m.snap.Tenants[row].Name}
		m.tab = tasksTab
	case tasksTab:
		return m.openTask(m.tasks[row].ID)
	case eventsTab:
		if id := m.events[len(m.events)-1-row].Task; id != 0 { // The table shows the newest event first.
			return m.openTask(id)
		}
	case gpusTab:
		m.openGPU(m.gpus[row])
	case modelsTab:
		if id := m.modelMemory[row].worker.Task; id != 0 {
			return m.openTask(id)
		}
	}
	m.refilter()
	return nil
}

// promptAction prompts for confirmation of the action that a key stands for.
func (m *model) promptAction(name string) tea.Cmd {
	t, ok := m.selected()
	if !ok {
		return nil
	}
	action := map[string]Action{"c": Cancel, "p": Park, "w": Wake, "h": Hold}[name]
	if action == Hold && t.Held {
		action = Release
	}
	if reason := rejectionReason(action, t); reason != "" {
		m.setNotice(reason)
		return nil
	}
	m.confirm = &confirmation{action, t}
	return nil
}

// rejectionReason explains why the server would reject an action in the task's state, or returns "".
func rejectionReason(action Action, t apitype.Task) string {
	switch {
	case t.Terminal():
		return "the task has already ended: it is " + t.State
	case action == Park && t.State != "running":
		return "only a running task can be parked: this one is " + t.State
	case action == Hold && t.State != "queued":
		return "only a queued task can be held: this one is " + t.State
	}
	return ""
}

func (m *model) confirmKey(name string) tea.Cmd {
	a := *m.confirm
	m.confirm = nil
	if name != "y" && name != "Y" {
		m.setNotice("aborted")
		return nil
	}
	return func() tea.Msg {
		t, err := m.opts.Source.Act(m.ctx, a.action, a.task.ID)
		return actMsg{a.action, t, err}
	}
}
