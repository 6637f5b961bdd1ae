// Package htmlreport renders a command's results (text, tables and SVG plots) as one self-contained
// HTML page. A terminal shows the same page without its plots.
//
// Rendering is linear in the number of points.
package htmlreport

import (
	_ "embed" // the page's template
	"html/template"
	"io"
	"time"
)

//go:embed page.html
var page string

// Page is a whole report.
type Page struct {
	Title    string
	Intro    []string // the summary
	Sections []Section
	Notes    []string // assumptions and caveats
}

// Add appends sections to the page.
func (p *Page) Add(sections ...Section) { p.Sections = append(p.Sections, sections...) }

// Section is a table, a plot, or both.
type Section struct {
	Title       string
	Head        []string
	Rows        [][]string
	Conclusions []string // conclusions, printed after the table
	Definitions string   // explains what the figures mean; shown only in HTML
	Plot        *Plot    // nil = none
}

// Write writes the page.
func (p Page) Write(w io.Writer) error {
	t, err := template.New("page").Parse(page)
	if err != nil {
		return err
	}
	return t.Execute(w, p)
}

// GeneratedAt returns the current time, which the template prints as the page's creation time.
func (Page) GeneratedAt() string { return time.Now().UTC().Format("2006-01-02 15:04 MST") }
