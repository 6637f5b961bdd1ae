package top

import (
	"strings"

	"charm.land/lipgloss/v2"
	"github.com/charmbracelet/x/ansi"

	"github.com/gpupool/gpupool/internal/cli/format"
)

// column is one of a table. The last takes what is left of the width.
type column struct {
	title string
	right bool
	late  bool                              // left out where the width does not do
	paint func(row int, cell string) string // colours a cell; nil: as it is
}

// table draws the rows that are on the screen, and makes no others.
type table struct {
	columns []column
	rows    int
	row     func(i int) []string
}

const gap = "  "

// draw writes the head and the rows from top on, lines in all. The row under the cursor
// is marked; a cursor below 0 marks none.
func (t table) draw(width, lines, top, cursor int, s styles) []string {
	var cells [][]string
	for i := top; i < min(top+lines-1, t.rows); i++ {
		row := t.row(i)
		for c := range row {
			row[c] = format.Printable(row[c])
		}
		cells = append(cells, row)
	}
	widths := t.widths(cells, width)
	out := []string{s.head.Render(t.line(t.titles(), widths, width, unpainted))}
	for i, row := range cells {
		if top+i == cursor {
			text := strings.TrimPrefix(t.line(row, widths, width, unpainted), "  ")
			out = append(out, s.cursor.Render(pad("> "+text, width)))
		} else {
			out = append(out, t.line(row, widths, width, top+i))
		}
	}
	return fit(out, lines)
}

func (t table) titles() (out []string) {
	for _, c := range t.columns {
		out = append(out, c.title)
	}
	return out
}

// widths are those of the columns; 0 is a column that is left out. What is not late, but
// for the last column, is cut only when nothing else helps.
func (t table) widths(cells [][]string, width int) []int {
	n := len(t.columns)
	out := make([]int, n)
	for c, col := range t.columns {
		out[c] = ansi.StringWidth(col.title)
		for _, row := range cells {
			out[c] = max(out[c], ansi.StringWidth(row[c]))
		}
	}
	const least = 12 // of the last column
	total := func() (sum int) {
		for c, w := range out {
			if c == n-1 {
				w = min(w, least)
			}
			if w > 0 {
				sum += w + len(gap)
			}
		}
		return sum
	}
	for c := n - 2; c >= 0 && total() > width; c-- {
		if t.columns[c].late {
			out[c] = 0
		}
	}
	for total() > width { // then the widest is cut
		widest := 0
		for c := range n - 1 {
			if out[c] > out[widest] {
				widest = c
			}
		}
		if out[widest] <= 4 {
			break
		}
		out[widest]--
	}
	return out
}

// unpainted stands for the index of a line that has a style of its own.
const unpainted = -1

// line writes one row, no wider than width; it begins with two spaces, where the cursor
// would be.
func (t table) line(row []string, widths []int, width, index int) string {
	var b strings.Builder
	used := 0
	for c, cell := range row {
		last := c == len(row)-1
		w := widths[c]
		if last {
			w = max(width-used-len(gap), 0)
		}
		if w == 0 {
			continue
		}
		cell = ansi.Truncate(cell, w, "…")
		space := strings.Repeat(" ", w-ansi.StringWidth(cell))
		if paint := t.columns[c].paint; paint != nil && index != unpainted {
			cell = paint(index, cell)
		}
		b.WriteString(gap)
		switch {
		case t.columns[c].right:
			b.WriteString(space + cell)
		case last:
			b.WriteString(cell)
		default:
			b.WriteString(cell + space)
		}
		used += w + len(gap)
	}
	return b.String()
}

// pad fills a line up, or cuts it.
func pad(s string, width int) string {
	s = ansi.Truncate(s, width, "…")
	return s + strings.Repeat(" ", max(width-ansi.StringWidth(s), 0))
}

// styles are the colours, none where there shall be none.
type styles struct {
	title, head, cursor, good, warn, bad, dim lipgloss.Style
}

// state paints a word for how a task, a GPU or a pool is.
func (s styles) state(word, cell string) string {
	switch word {
	case "running", "succeeded", "ok", "dynamic":
		return s.good.Render(cell)
	case "queued", "starting", "yielding", "parked", "expired", "suspect", "shadow":
		return s.warn.Render(cell)
	case "failed", "broken":
		return s.bad.Render(cell)
	}
	return cell
}

// barOf draws a share as a bar of so many cells.
func barOf(share float64, cells int) string {
	full := min(max(int(share*float64(cells)+0.5), 0), cells)
	return "[" + strings.Repeat("█", full) + strings.Repeat("·", cells-full) + "]"
}

// cursor is a place in a list, and what is on the screen of it.
type cursor struct{ at, top int }

// to moves to a row, and the screen with it.
func (c *cursor) to(row, rows, visible int) {
	c.at = min(max(row, 0), max(rows-1, 0))
	c.top = min(max(c.top, c.at-visible+1), c.at)
	c.top = max(min(c.top, rows-visible), 0)
}
