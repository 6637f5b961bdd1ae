package doctor

import (
	"cmp"
	"fmt"
	"io"
	"strings"

	"github.com/gpupool/gpupool/internal/cli/format"
)

// Write prints the report as text: a line for each check, with its fixes. Skipped checks share one line unless
// verbose is set. paint colours the level.
func (r Report) Write(w io.Writer, verbose bool, paint func(Level, string) string) {
	width := 0
	for _, x := range r.Results {
		width = max(width, len(x.Check))
	}
	// Details and fixes line up with a result's text, after the level (4 wide), the check's name and three gaps of 2.
	indent := strings.Repeat(" ", 2+4+2+width+2)
	group := ""
	var skipped []string
	for _, x := range r.Results {
		if x.Level == Skip && !verbose {
			skipped = append(skipped, x.Check)
			continue
		}
		if x.Group != group {
			group = x.Group
			fmt.Fprintf(w, "%s\n", group)
		}
		fmt.Fprintf(w, "  %s  %-*s  %s\n", paint(x.Level, fmt.Sprintf("%-4s", x.Level)), width, x.Check, format.Printable(x.Text))
		if verbose {
			for _, d := range x.Detail {
				fmt.Fprintf(w, "%s%s\n", indent, format.Printable(d))
			}
		}
		for _, f := range x.Fix {
			fmt.Fprintf(w, "%s$ %s\n", indent, format.Printable(f))
		}
	}
	r.writeFigures(w, "")
	if len(skipped) > 0 {
		fmt.Fprintf(w, "not applicable here (see --verbose): %s\n", strings.Join(skipped, ", "))
	}
	fmt.Fprintf(w, "%s\n", r.Summary())
}

// Summary returns the report's last line: the counts and the verdict.
func (r Report) Summary() string {
	var counts []string
	if r.Failed > 0 {
		counts = append(counts, fmt.Sprintf("%d fail", r.Failed))
	}
	if r.Warned > 0 {
		counts = append(counts, fmt.Sprintf("%d warn", r.Warned))
	}
	return cmp.Or(strings.Join(counts, ", "), "all ok") + ": " + r.Verdict
}
