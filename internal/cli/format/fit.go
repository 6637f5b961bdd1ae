package format

import (
	"io"
	"slices"
	"strings"

	"github.com/charmbracelet/x/ansi"
)

// FitTable writes a table within width columns. While the table is too wide, it leaves out the optional columns in
// their order, and then wraps the widest cells. With a width of 0 it is Table.
func FitTable(w io.Writer, width int, head []string, rows [][]string, optional ...string) {
	if width == 0 {
		Table(w, head, rows)
		return
	}
	all := append([][]string{head}, rows...)
	for _, name := range optional {
		if column := slices.Index(all[0], name); tableWidth(all, width) > width {
			for i := range all {
				all[i] = slices.Delete(all[i], column, column+1)
			}
		}
	}
	cellWidth := width
	for cellWidth > 8 && tableWidth(all, cellWidth) > width {
		cellWidth--
	}
	var lines [][]string
	for _, row := range all {
		first := len(lines)
		for column, cell := range row {
			for i, part := range strings.Split(ansi.Wrap(Printable(cell), cellWidth, ""), "\n") {
				if first+i == len(lines) {
					lines = append(lines, slices.Repeat([]string{" "}, len(row))) // Table would print "" as a dash.
				}
				lines[first+i][column] = part
			}
		}
	}
	Table(w, lines[0], lines[1:])
}

// tableWidth returns the width of a table in which no cell is wider than cellWidth.
func tableWidth(rows [][]string, cellWidth int) int {
	total := -2
	for column := range rows[0] {
		widest := 0
		for _, row := range rows {
			widest = max(widest, ansi.StringWidth(row[column]))
		}
		total += min(widest, cellWidth) + 2
	}
	return total
}
