package htmlreport

import "fmt"

// Cell is a value in a table, with the heading of its column.
type Cell struct {
	Head, Text string
	hidden     bool
}

// Col returns a cell for the column with the given heading. Its text is formatted as by fmt.Sprintf.
func Col(heading, format string, args ...any) Cell {
	return Cell{Head: heading, Text: fmt.Sprintf(format, args...)}
}

// If hides the cell unless show is true. All rows of a table must hide the same columns.
func (c Cell) If(show bool) Cell {
	c.hidden = !show
	return c
}

// AddRow appends a row to the section's table, and takes the headings from it.
func (s *Section) AddRow(cells ...Cell) {
	var head, row []string
	for _, c := range cells {
		if !c.hidden {
			head = append(head, c.Head)
			row = append(row, c.Text)
		}
	}
	s.Head = head
	s.AddTextRow(row...)
}

// AddTextRow appends a row to a table whose headings are already set.
func (s *Section) AddTextRow(cells ...string) { s.Rows = append(s.Rows, cells) }

// Percent formats a fraction as a percentage with one decimal.
func Percent(fraction float64) string { return fmt.Sprintf("%.1f %%", 100*fraction) }
