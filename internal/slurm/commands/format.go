package commands

import (
	"bufio"
	"cmp"
	"fmt"
	"io"
	"slices"
	"strconv"
	"strings"
	"unicode"
	"unicode/utf8"

	"github.com/gpupool/gpupool/internal/slurm/console"
	"github.com/gpupool/gpupool/internal/slurm/job"
)

// field is a value that squeue or sinfo can print for a row.
type field[T any] struct {
	letter byte   // in --format; 0 if there is none
	name   string // in --Format
	header string
	value  func(T) string
}

// constant returns a value function that ignores the row, for Slurm fields that gpupool has no counterpart for.
func constant[T any](value string) func(T) string { return func(T) string { return value } }

// column is a field in a format.
type column[T any] struct {
	field[T]
	width      int // 0 means no padding or truncation
	autoWidth  bool
	alignRight bool
	suffix     string
}

// format is a parsed --format or --Format.
type format[T any] struct {
	prefix  string
	columns []column[T]
}

// chooseFormat parses whichever of --format and --Format was given last, or else fallback.
func chooseFormat[T any](opts job.Options, fields []field[T], fallback string) (format[T], error) {
	switch given := opts.Last("format", "Format"); given.Name {
	case "Format":
		return parseNamedFormat(given.Value, fields)
	case "format":
		return parseLetterFormat(given.Value, fields)
	}
	return parseLetterFormat(fallback, fields)
}

// parseLetterFormat reads a sequence of %[#][.][WIDTH]LETTER[SUFFIX].
func parseLetterFormat[T any](text string, fields []field[T]) (format[T], error) {
	if text == "%all" {
		var all format[T]
		for _, f := range fields {
			all.columns = append(all.columns, column[T]{field: f, suffix: "|"})
		}
		all.columns[len(fields)-1].suffix = ""
		return all, nil
	}
	parts := strings.Split(text, "%")
	f := format[T]{prefix: parts[0]}
	for _, part := range parts[1:] {
		var c column[T]
		rest := part
		rest, c.autoWidth = strings.CutPrefix(rest, "#")
		rest = c.parseWidth(rest)
		i := slices.IndexFunc(fields, func(f field[T]) bool { return rest != "" && f.letter == rest[0] })
		if i < 0 {
			return f, console.Failf("Invalid format specification: %%%s; %%all prints every field that is supported", part)
		}
		c.field, c.suffix = fields[i], rest[1:]
		f.columns = append(f.columns, c)
	}
	return f, nil
}

// parseNamedFormat reads a list of NAME[:[.][WIDTH][SUFFIX]].
func parseNamedFormat[T any](text string, fields []field[T]) (format[T], error) {
	var f format[T]
	for item := range strings.SplitSeq(text, ",") {
		name, size, sized := strings.Cut(item, ":")
		i := slices.IndexFunc(fields, func(f field[T]) bool { return strings.EqualFold(f.name, name) })
		if i < 0 {
			names := make([]string, len(fields))
			for i, f := range fields {
				names[i] = f.name
			}
			return f, console.Failf("Invalid format specification: %s; the fields are %s", name, strings.Join(names, ", "))
		}
		c := column[T]{field: fields[i], width: 20}
		if sized {
			c.suffix = c.parseWidth(size)
		}
		f.columns = append(f.columns, c)
	}
	return f, nil
}

// maxWidth keeps a mistyped width from filling the memory.
const maxWidth = 4096

// parseWidth reads [.][WIDTH] and returns the rest.
func (c *column[T]) parseWidth(text string) string {
	text, c.alignRight = strings.CutPrefix(text, ".")
	text = strings.TrimPrefix(text, "-") // Left alignment is the default.
	rest := strings.TrimLeft(text, "0123456789")
	width, _ := strconv.Atoi(strings.TrimSuffix(text, rest))
	c.width = min(width, maxWidth)
	return rest
}

func (f format[T]) print(to io.Writer, rows []T, header bool) error {
	for i := range f.columns {
		if c := &f.columns[i]; c.autoWidth {
			c.width = len(c.header)
			for _, row := range rows {
				c.width = max(c.width, len(c.value(row)))
			}
		}
	}
	w := bufio.NewWriter(to)
	line := func(text func(column[T]) string) {
		fmt.Fprint(w, f.prefix)
		for _, c := range f.columns {
			fmt.Fprint(w, pad(text(c), c.width, c.alignRight)+c.suffix)
		}
		fmt.Fprintln(w)
	}
	if header {
		line(func(c column[T]) string { return c.header })
	}
	for _, row := range rows {
		line(func(c column[T]) string { return c.value(row) })
	}
	return w.Flush()
}

// pad truncates or pads text to a width, unless that is 0.
func pad(text string, width int, right bool) string {
	text = printable(text)
	switch missing := width - utf8.RuneCountInString(text); {
	case width == 0:
		return text
	case missing < 0:
		return string([]rune(text)[:width])
	case right:
		return strings.Repeat(" ", missing) + text
	default:
		return text + strings.Repeat(" ", missing)
	}
}

// printable replaces control characters with '?', so that job names and comments cannot break a line or control the
// terminal.
func printable(text string) string {
	return strings.Map(func(r rune) rune {
		if unicode.IsControl(r) {
			return '?'
		}
		return r
	}, text)
}

// sortRows applies --sort: letters of fields, each with an optional + or -.
func sortRows[T any](rows []T, keys []string, fields []field[T]) error {
	// The sorts are stable, so applying the first key last gives it precedence.
	for _, key := range slices.Backward(keys) {
		letter := strings.TrimLeft(key, "+-")
		i := slices.IndexFunc(fields, func(f field[T]) bool { return letter == string(f.letter) })
		if i < 0 {
			return console.Failf("Invalid sort specification: %s; expected letters of --format, such as P,-t", key)
		}
		slices.SortStableFunc(rows, func(a, b T) int {
			if key[0] == '-' {
				a, b = b, a
			}
			return compareValues(fields[i].value(a), fields[i].value(b))
		})
	}
	return nil
}

// compareValues orders numbers, job IDs and durations by magnitude, and other text alphabetically.
func compareValues(a, b string) int {
	numeric := func(s string) bool { return strings.Trim(s, "0123456789:-") == "" }
	jobA, indexA, _ := strings.Cut(a, "_")
	jobB, indexB, _ := strings.Cut(b, "_")
	if numeric(jobA) && numeric(jobB) {
		// The longer text is the larger value, as with 9 and 10, or 59:00 and 1:00:00.
		return cmp.Or(cmp.Compare(len(jobA), len(jobB)), cmp.Compare(jobA, jobB),
			cmp.Compare(len(indexA), len(indexB)), cmp.Compare(indexA, indexB))
	}
	return cmp.Compare(a, b)
}
