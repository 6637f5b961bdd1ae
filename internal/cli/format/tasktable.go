package format

import (
	"io"
	"slices"
	"unicode/utf8"

	"github.com/gpupool/gpupool/client/apitype"
)

const (
	// ReasonWidth is where reasons are cut if the width of the output is unknown.
	ReasonWidth = 70

	pipeNameWidth = 24 // likewise for the commands of unnamed tasks

	// Optional columns are left out before names and reasons are cut to less than these.
	leastNameWidth   = 16
	leastReasonWidth = 28
)

// TaskTable is the table of ps or queue. It has a column NAME, which Write fills, and its last column says where a task
// runs, or why it does not.
type TaskTable struct {
	Head     []string
	Rows     [][]string
	Tasks    []apitype.Task  // one for each row
	Indented map[uint64]bool // the tasks that belong to the one above them
	Optional []string        // the columns that a narrow terminal can do without, the least useful first
}

// Write fits the table into width columns. Names and the last column share what the others leave. A width of 0 is no limit.
func (t *TaskTable) Write(w io.Writer, width int) {
	if width == 0 {
		t.setNames(pipeNameWidth)
		Table(w, t.Head, t.Rows)
		return
	}
	t.setNames(width)
	name, reason := t.columnWidth(slices.Index(t.Head, "NAME")), t.columnWidth(len(t.Head)-1)
	room := func() int { return width - tableWidth(append([][]string{t.Head}, t.Rows...)) + name + reason }
	for _, column := range slices.Clone(t.Head[:len(t.Head)-1]) {
		if room() < name+reason && column != "NAME" && t.saysNothing(column) {
			t.leaveOut(column)
		}
	}
	for _, column := range t.Optional {
		if room() < min(name, leastNameWidth)+min(reason, leastReasonWidth) {
			t.leaveOut(column)
		}
	}

	shared := max(room(), 2*narrowestCell)
	nameRoom := min(name, max(shared*2/5, shared-reason))
	t.setNames(nameRoom)
	nameColumn := slices.Index(t.Head, "NAME")
	for _, row := range t.Rows {
		row[nameColumn] = Truncate(row[nameColumn], nameRoom)
		row[len(row)-1] = Truncate(row[len(row)-1], shared-nameRoom)
	}
	FitTable(w, width, t.Head, t.Rows)
}

func (t *TaskTable) setNames(width int) {
	names, column := Names(t.Tasks, width), slices.Index(t.Head, "NAME")
	for i, task := range t.Tasks {
		t.Rows[i][column] = names[task.ID]
		if t.Indented[task.ID] {
			t.Rows[i][column] = "└ " + names[task.ID]
		}
	}
}

func (t *TaskTable) columnWidth(column int) int {
	widest := len(t.Head[column])
	for _, row := range t.Rows {
		widest = max(widest, utf8.RuneCountInString(row[column]))
	}
	return widest
}

// saysNothing reports whether a column is empty, or names the same tenant or pool in every row.
func (t *TaskTable) saysNothing(name string) bool {
	column := slices.Index(t.Head, name)
	if len(t.Rows) == 0 {
		return false
	}
	first := t.Rows[0][column]
	varies := slices.ContainsFunc(t.Rows, func(row []string) bool { return row[column] != first })
	return !varies && (first == "" || name == "TENANT" || name == "POOL")
}

func (t *TaskTable) leaveOut(name string) {
	if column := slices.Index(t.Head, name); column >= 0 {
		t.Head = slices.Delete(t.Head, column, column+1)
		for i := range t.Rows {
			t.Rows[i] = slices.Delete(t.Rows[i], column, column+1)
		}
	}
}
