package top

import (
	"context"
	"errors"
	"fmt"
	"time"

	"charm.land/bubbles/v2/textinput"
	tea "charm.land/bubbletea/v2"
	"charm.land/lipgloss/v2"

	"github.com/gpupool/gpupool/client/apitype"
	"github.com/gpupool/gpupool/internal/cli/format"
)

const (
	idleRefreshInterval = 5 * time.Second // utilization changes without events, so it is polled
	minRefreshInterval  = time.Second
	refreshCostFactor   = 10 // wait at least this many times the duration of the last fetch
	maxBackoff          = 30 * time.Second
	maxEventHistory     = 1000
	noticeDuration      = 15 * time.Second
)

// tab is one of the views.
type tab int

const (
	poolsTab tab = iota
	gpusTab
	tasksTab
	tenantsTab
	eventsTab
	modelsTab
	tabCount
)

func (t tab) String() string {
	return [tabCount]string{"Pools", "GPUs", "Tasks", "Tenants", "Events", "Models"}[t]
}

// The Bubble Tea messages that this package's commands return.
type (
	tickMsg struct{}
	snapMsg struct {
		Snapshot
		err error
	}
	detailMsg struct {
		id uint64
		Detail
		err error
	}
	actMsg struct {
		action Action
		task   apitype.Task
		err    error
	}
)

// connState tracks reconnection with exponential backoff.
type connState struct {
	err      error // nil while connected
	failures int
	retryAt  time.Time
}

func (s *connState) fail(err error, now time.Time) {
	s.err = err
	s.retryAt = now.Add(min(time.Second<<min(s.failures, 10), maxBackoff))
	s.failures++
}

// confirmation is an action that awaits the user's y or n.
type confirmation struct {
	action Action
	task   apitype.Task
}

type model struct {
	ctx           context.Context // Bubble Tea passes no context to commands.
	opts          Options
	styles        styles
	width, height int

	tab       tab
	cursors   [tabCount]cursor
	snap      Snapshot
	fetchedAt time.Time // zero until the first snapshot arrives
	fetching  bool
	stale     bool // an event or a key press has outdated snap
	conn      connState

	stream  *stream // nil: not connected
	events  []apitype.Event
	lastSeq uint64 // sequence number of the newest event

	filter      filter
	sort        sorting
	input       textinput.Model
	searching   bool
	tasks       []apitype.Task // snap.Tasks, filtered and sorted
	sweeps      format.Sweeps  // the arrays that are folded in tasks
	gpus        []apitype.GPU
	modelMemory []modelMemoryRow

	confirm  *confirmation
	notice   string
	noticeAt time.Time
	detail   *detailView
	help     bool
}

func newModel(ctx context.Context, o Options) *model {
	m := &model{ctx: ctx, opts: o, styles: stylesFor(o), width: 80, height: 24, input: textinput.New(), tab: tasksTab}
	if o.Self.Tenant != "" { // A member sees only their own tasks, but all GPUs.
		m.tab = gpusTab
	}
	m.input.Prompt = "/"
	m.input.CharLimit = 128
	m.input.SetStyles(textinput.Styles{}) // no blinking and no colours
	return m
}

func stylesFor(o Options) styles {
	plain := lipgloss.NewStyle()
	if !o.Colour {
		return styles{plain, plain, plain, plain, plain, plain, plain}
	}
	return styles{
		title:  plain.Bold(true),
		head:   plain.Bold(true),
		cursor: plain.Reverse(true),
		good:   plain.Foreground(lipgloss.Green),
		warn:   plain.Foreground(lipgloss.Yellow),
		bad:    plain.Foreground(lipgloss.Red),
		dim:    plain.Faint(true),
	}
}

func tick() tea.Cmd { return tea.Tick(time.Second, func(time.Time) tea.Msg { return tickMsg{} }) }

// Init implements tea.Model.
func (m *model) Init() tea.Cmd { return tea.Batch(m.refresh(), tick()) }

// Update implements tea.Model.
func (m *model) Update(msg tea.Msg) (tea.Model, tea.Cmd) {
	var cmd tea.Cmd
	switch msg := msg.(type) {
	case tea.WindowSizeMsg:
		m.width, m.height = msg.Width, msg.Height
	case tea.KeyPressMsg:
		cmd = m.handleKey(msg)
	case tickMsg:
		cmd = tick()
	case snapMsg:
		cmd = m.handleSnapshot(msg)
	case eventMsg:
		cmd = m.handleEvents(msg)
	case detailMsg:
		if m.detail != nil && m.detail.id == msg.id {
			m.detail.Detail = msg.Detail
			m.detail.err = msg.err
			m.detail.loaded = true
		}
	case actMsg:
		m.stale = true
		m.setNotice(describeOutcome(msg))
	}
	m.updateLayout()
	return m, tea.Batch(cmd, m.refreshIfDue())
}

func describeOutcome(msg actMsg) string {
	if msg.err != nil {
		return msg.err.Error()
	}
	t := msg.task
	switch {
	case msg.action == Cancel && !t.Terminal():
		return fmt.Sprintf("task %d is being cancelled", t.ID)
	case msg.action == Park && t.State != "parked":
		return fmt.Sprintf("task %d is being parked", t.ID)
	case msg.action == Wake && t.State == "parked":
		return fmt.Sprintf("task %d is waking and waits for GPUs", t.ID)
	case msg.action == Hold:
		return fmt.Sprintf("task %d is held: h releases it", t.ID)
	}
	return fmt.Sprintf("task %d is %s", t.ID, t.State)
}

func (m *model) setNotice(s string) { m.notice, m.noticeAt = s, m.opts.Now() }

// refresh fetches a snapshot with the lists that the current tab needs.
func (m *model) refresh() tea.Cmd {
	m.fetching = true
	m.stale = false
	query := Query{GPUs: m.tab == gpusTab || m.tab == modelsTab, Models: m.tab == modelsTab, Ended: m.filter.wantsEnded()}
	return func() tea.Msg {
		s, err := m.opts.Source.Fetch(m.ctx, query)
		return snapMsg{s, err}
	}
}

// refreshIfDue starts a refresh once the refresh interval or the reconnection backoff has passed.
func (m *model) refreshIfDue() tea.Cmd {
	now := m.opts.Now()
	if m.fetching {
		return nil
	}
	if m.conn.err != nil {
		if now.Before(m.conn.retryAt) {
			return nil
		}
		return m.refresh()
	}
	interval := max(minRefreshInterval, refreshCostFactor*m.snap.fetchTime)
	if !m.stale {
		interval = max(interval, idleRefreshInterval)
	}
	if now.Sub(m.fetchedAt) < interval {
		return nil
	}
	return tea.Batch(m.refresh(), m.fetchDetail())
}

// handleSnapshot stores the result of a refresh, and opens the event stream if it is not open.
func (m *model) handleSnapshot(msg snapMsg) tea.Cmd {
	m.fetching = false
	if msg.err != nil {
		if !errors.Is(msg.err, context.Canceled) {
			m.conn.fail(msg.err, m.opts.Now())
		}
		return nil
	}
	if m.conn.err != nil && !m.fetchedAt.IsZero() {
		m.setNotice("reconnected")
	}
	m.conn = connState{}
	old := m.snap.GPUs
	m.snap = msg.Snapshot
	m.fetchedAt = m.opts.Now()
	if m.snap.GPUs == nil {
		m.snap.GPUs = old // Keep the last list for when the GPUs tab is shown again.
	}
	m.refilter()
	if m.stream == nil {
		m.stream = m.follow(0, m.lastSeq) // Task 0 selects all events.
		return m.stream.next
	}
	return nil
}

// handleEvents handles a batch from the global event stream or from the detail view's.
func (m *model) handleEvents(msg eventMsg) tea.Cmd {
	if d := m.detail; d != nil && msg.stream == d.stream {
		d.add(msg.events)
		if msg.ended {
			return nil // The timeline stops here, but the other details are still polled.
		}
		return msg.stream.next
	}
	if msg.stream != m.stream {
		return nil // The batch is from a detail view that has been closed.
	}
	if n := len(msg.events); n > 0 {
		m.stale = true
		m.events = append(m.events, msg.events...)
		m.events = m.events[max(len(m.events)-maxEventHistory, 0):]
		m.lastSeq = msg.events[n-1].Seq
		if c := &m.cursors[eventsTab]; c.row > 0 { // New events go on top, so move the cursor with its event.
			c.row, c.top = c.row+n, c.top+n
		}
	}
	if msg.ended { // The next refresh reopens the stream or reports the outage.
		m.stream = nil
		m.stale = true
		return nil
	}
	return m.stream.next
}

// updateLayout expires the notice, and fits the cursor and the detail view to the data and the screen.
func (m *model) updateLayout() {
	if m.notice != "" && m.opts.Now().Sub(m.noticeAt) > noticeDuration {
		m.notice = ""
	}
	c := &m.cursors[m.tab]
	c.moveTo(c.row, m.rows(), m.visibleRows())
	if m.detail != nil {
		m.detail.layout(m)
	}
}

func (m *model) rows() int { return m.table().rows }

// visibleRows returns how many table rows fit between the frame and the column headings.
func (m *model) visibleRows() int { return max(m.height-frameLines-1, 1) }

// selected returns the task in the detail view, or else the one under the cursor.
func (m *model) selected() (apitype.Task, bool) {
	if m.detail != nil {
		return m.detail.Explanation.Task, m.detail.Explanation.Task.ID != 0
	}
	c := m.cursors[tasksTab]
	if m.tab != tasksTab || c.row >= len(m.tasks) {
		return apitype.Task{}, false
	}
	return m.tasks[c.row], true
}
