package format

import (
	"io"
	"slices"
	"strings"
	"unicode/utf8"
)

// narrowestCell keeps one word that is too long for the terminal from breaking up all other cells.
const narrowestCell = 12

// FitTable writes a table within width columns. While the table is too wide, it leaves out the optional columns in
// their order, and then wraps the widest cells. With a width of 0 it is Table.
func FitTable(w io.Writer, width int, head []string, rows [][]string, optional ...string) {
	if width == 0 {
		Table(w, head, rows)
		return
	}
	all := append([][]string{head}, rows...)
	for _, name := range optional {
		if column := slices.Index(all[0], name); tableWidth(all) > width {
			for i := range all {
				all[i] = slices.Delete(all[i], column, column+1)
			}
		}
	}
	lines := all
	for cellWidth := width; cellWidth >= narrowestCell && tableWidth(lines) > width; cellWidth-- {
		lines = wrapCells(all, cellWidth)
	}
	Table(w, lines[0], lines[1:])
}

// wrapCells gives each row as many lines as its longest cell needs.
func wrapCells(rows [][]string, width int) (lines [][]string) {
	for _, row := range rows {
		first := len(lines)
		for column, cell := range row {
			for i, part := range Wrap(Printable(cell), width) {
				if first+i == len(lines) {
					lines = append(lines, slices.Repeat([]string{" "}, len(row))) // Table would print "" as a dash.
				}
				lines[first+i][column] = part
			}
		}
	}
	return lines
}

// Wrap breaks text into lines of at most width, unless that is 0. Unlike ansi.Wrap, it never breaks a name or a flag at
// a hyphen.
func Wrap(text string, width int) (lines []string) {
	for word := range strings.SplitSeq(text, " ") {
		if last := len(lines) - 1; last >= 0 && (width == 0 || utf8.RuneCountInString(lines[last]+word) < width) {
			lines[last] += " " + word
		} else {
			lines = append(lines, word)
		}
	}
	return lines
}

func tableWidth(rows [][]string) int {
	total := -2
	for column := range rows[0] {
		widest := 0
		for _, row := range rows {
			widest = max(widest, utf8.RuneCountInString(row[column]))
		}
		total += widest + 2
	}
	return total
}
