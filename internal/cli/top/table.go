package top

import (
	"strings"

	"charm.land/lipgloss/v2"
	"github.com/charmbracelet/x/ansi"

	"github.com/gpupool/gpupool/internal/cli/format"
)

// column describes a table column. The last column takes the remaining width.
type column struct {
	title      string
	alignRight bool
	optional   bool                              // hidden on a narrow screen
	paint      func(row int, cell string) string // colours a cell; may be nil
}

// table formats rows on demand, so that only visible rows cost anything.
type table struct {
	columns []column
	rows    int
	row     func(i int) []string
}

const gap = "  "

// draw renders the headings and the rows from index top, in exactly the given number of lines. A negative cursor
// highlights no row.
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
	return fitLines(out, lines)
}

func (t table) titles() (out []string) {
	for _, c := range t.columns {
		out = append(out, c.title)
	}
	return out
}

// widths returns the width of each column, or 0 if it is hidden. To fit the screen, it truncates the last column,
// then hides optional columns, and then truncates the widest ones.
func (t table) widths(cells [][]string, width int) []int {
	n := len(t.columns)
	out := make([]int, n)
	for c, col := range t.columns {
		out[c] = ansi.StringWidth(col.title)
		for _, row := range cells {
			out[c] = max(out[c], ansi.StringWidth(row[c]))
		}
	}
	// The last column counts for at most minLastWidth here. table.line truncates it to the width that remains.
	const minLastWidth = 12
	total := func() (sum int) {
		for c, w := range out {
			if c == n-1 {
				w = min(w, minLastWidth)
			}
			if w > 0 {
				sum += w + len(gap)
			}
		}
		return sum
	}
	for c := n - 2; c >= 0 && total() > width; c-- {
		if t.columns[c].optional {
			out[c] = 0
		}
	}
	for total() > width {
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

// unpainted is passed as the row index to skip cell colouring, for the heading and the cursor's row.
const unpainted = -1

// line renders one row within width. It starts with two spaces, which the cursor replaces.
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
		case t.columns[c].alignRight:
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

// pad pads or truncates s to width.
func pad(s string, width int) string {
	s = ansi.Truncate(s, width, "…")
	return s + strings.Repeat(" ", max(width-ansi.StringWidth(s), 0))
}

// styles is the colour scheme.
type styles struct {
	title, head, cursor, good, warn, bad, dim lipgloss.Style
}

// state colours a cell by the state of its task, GPU or pool.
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

// barOf draws a fraction between 0 and 1 as a bar.
func barOf(share float64, cells int) string {
	full := min(max(int(share*float64(cells)+0.5), 0), cells)
	return "[" + strings.Repeat("█", full) + strings.Repeat("·", cells-full) + "]"
}

// cursor holds the indices of the selected row and the first visible row.
type cursor struct{ row, top int }

// moveTo selects a row and scrolls it into view.
func (c *cursor) moveTo(row, rows, visible int) {
	c.row = min(max(row, 0), max(rows-1, 0))
	c.top = min(max(c.top, c.row-visible+1), c.row) // Scroll just far enough to show the row.
	c.top = max(min(c.top, rows-visible), 0)        // Do not scroll past the last row.
}
