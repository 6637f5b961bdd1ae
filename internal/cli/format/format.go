// Package format renders API values as text. The commands and top share it, so that their output agrees.
package format

import (
	"bufio"
	"fmt"
	"io"
	"strings"
	"text/tabwriter"
)

// AbbreviateNames lists a few names, and counts the rest.
func AbbreviateNames(names []string) string {
	const limit = 4
	if len(names) > limit+1 {
		return fmt.Sprintf("%s and %d others", strings.Join(names[:limit], ", "), len(names)-limit)
	}
	return strings.Join(names, ", ")
}

// Table writes rows in columns. Cells must hold no tab.
func Table(w io.Writer, head []string, rows [][]string) {
	buffered := bufio.NewWriterSize(w, 64<<10) // tabwriter makes many small writes
	t := tabwriter.NewWriter(buffered, 0, 0, 2, ' ', 0)
	fmt.Fprintln(t, strings.Join(head, "\t"))
	for _, r := range rows {
		for i, c := range r {
			if c == "" {
				c = "-"
			}
			r[i] = Printable(c)
		}
		fmt.Fprintln(t, strings.Join(r, "\t"))
	}
	t.Flush()
	_ = buffered.Flush() // Write errors such as a closed pipe are ignored, as for all output.
}

// Printable replaces control characters, so that a tenant's text cannot inject terminal escape sequences.
func Printable(s string) string {
	return strings.Map(func(r rune) rune {
		if r < ' ' || r == 0x7f || r >= 0x80 && r < 0xa0 {
			return ' '
		}
		return r
	}, s)
}

// Count writes a number with at most two decimals.
func Count(f float64) string {
	return strings.TrimSuffix(strings.TrimRight(fmt.Sprintf("%.2f", f), "0"), ".")
}

// Times writes "once" or "3 times".
func Times(n int) string {
	if n == 1 {
		return "once"
	}
	return fmt.Sprintf("%d times", n)
}

// Truncate shortens s to n characters, the last of them an ellipsis.
func Truncate(s string, n int) string {
	if r := []rune(s); len(r) > n {
		return string(r[:n-1]) + "…"
	}
	return s
}

// OutOf writes a number with its limit, as in "3 of 8". A limit of 0 means none.
func OutOf(n, limit int) string {
	if limit == 0 {
		return fmt.Sprint(n)
	}
	return fmt.Sprintf("%d of %d", n, limit)
}

// List formats each value with text and joins the results.
func List[T any](values []T, separator string, text func(T) string) string {
	texts := make([]string, len(values))
	for i, v := range values {
		texts[i] = text(v)
	}
	return strings.Join(texts, separator)
}

// Numbers joins numbers with commas.
func Numbers[N int | uint64](numbers []N) string {
	return List(numbers, ", ", func(n N) string { return fmt.Sprint(n) })
}

// EscapeFormulas keeps a spreadsheet from running the cells of a CSV row as formulas.
func EscapeFormulas(row []string) {
	for i, cell := range row {
		if strings.IndexAny(cell, "=+-@\t\r") == 0 {
			row[i] = "'" + cell
		}
	}
}
