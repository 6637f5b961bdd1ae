package commands

import (
	"bufio"
	"cmp"
	"fmt"
	"strconv"
	"strings"
	"unicode/utf8"

	"github.com/gpupool/gpupool/internal/slurm/job"
)

// heading is a column of sacct or sacctmgr. A negative width aligns it to the left.
type heading struct {
	name  string
	width int
}

// absWidth returns the column's width without the sign that selects its alignment.
func (h heading) absWidth() int { return max(h.width, -h.width) }

// parseHeading reads NAME[%[-]WIDTH]. The name is returned in lower case, and the width is 0 if there is none.
func parseHeading(item string) (name string, width int, ok bool) {
	name, text, sized := strings.Cut(strings.ToLower(strings.TrimSpace(item)), "%")
	width, err := strconv.Atoi(text)
	return name, width, !sized || err == nil && -maxWidth <= width && width <= maxWidth
}

// printTable prints fixed-width columns, in which + marks a truncated value. With --parsable each value is
// followed by the delimiter instead, and --parsable2 omits the last delimiter of a line.
func (inv *invocation) printTable(opts job.Options, columns []heading, rows int, cell func(row, column int) string) error {
	style := opts.Last("parsable", "parsable2").Name
	delimiter := cmp.Or(opts.Get("delimiter"), "|")
	w := bufio.NewWriter(inv.Out)
	line := func(value func(column int) string) {
		for i, column := range columns {
			text := value(i)
			width := column.absWidth()
			switch {
			case style == "": // fixed-width columns
				if utf8.RuneCountInString(text) > width {
					text = string([]rune(text)[:width-1]) + "+"
				}
				fmt.Fprint(w, pad(text, width, column.width > 0), " ")
			case style == "parsable2" && i == len(columns)-1:
				fmt.Fprint(w, printable(text))
			default:
				fmt.Fprint(w, printable(text), delimiter)
			}
		}
		fmt.Fprintln(w)
	}
	if !opts.Has("noheader") && style != "" {
		line(func(i int) string { return columns[i].name })
	} else if !opts.Has("noheader") {
		line(func(i int) string { return pad(columns[i].name, columns[i].absWidth(), columns[i].width > 0) })
		line(func(i int) string { return strings.Repeat("-", columns[i].absWidth()) })
	}
	for row := range rows {
		line(func(i int) string { return cell(row, i) })
	}
	return w.Flush()
}
