package input

import (
	"errors"
	"math"
	"slices"
	"strings"
	"time"
)

// Has reports whether the table has a column.
func (t *Table) Has(column string) bool {
	_, ok := t.columns[column]
	return ok
}

// Alias makes column refer to the first of others that exists, unless column itself exists.
func (t *Table) Alias(column string, others ...string) {
	for _, other := range others {
		if i, ok := t.columns[other]; ok && !t.Has(column) {
			t.columns[column] = i
		}
	}
}

// Require returns an error if one of the columns is missing.
func (t *Table) Require(columns ...string) error {
	for _, c := range columns {
		if !t.Has(c) {
			return t.HeaderError("column %q is missing: expected a header with %s, got %s",
				c, strings.Join(columns, ","), quote(t.headerText))
		}
	}
	return nil
}

// ColumnsExcept returns the table's columns except the given ones, which may be aliases.
func (t *Table) ColumnsExcept(columns ...string) (others []string) {
	for i, name := range t.header {
		if name != "" && !slices.ContainsFunc(columns, func(c string) bool { return t.Has(c) && t.columns[c] == i }) {
			others = append(others, name)
		}
	}
	return others
}

// Name resolves an alias to the column's name in the file.
func (t *Table) Name(column string) string {
	if i, ok := t.columns[column]; ok {
		return t.header[i]
	}
	return ""
}

func (t *Table) cell(column string) string {
	if i, ok := t.columns[column]; ok && i < len(t.row.cells) {
		return t.row.cells[i]
	}
	return ""
}

// Text returns a field of the current row, or "" if the table has no such column. The result is a copy, so it does not
// keep the whole row in memory.
func (t *Table) Text(column string) string { return strings.Clone(t.cell(column)) }

// Missing reports whether a field is empty or a placeholder, such as N/A, NaN, null, nvidia-smi's [Not Supported]
// or a spreadsheet's #DIV/0!.
func (t *Table) Missing(column string) bool {
	s := strings.ToLower(t.cell(column))
	switch s {
	case "", "-", "--", "n/a", "na", "nan", "null", "(null)", "nil", "none", "<none>", "<na>", `\n`, "#n/a":
		return true
	}
	return s[0] == '[' && s[len(s)-1] == ']' && !strings.ContainsAny(s, "0123456789") || // [Not Supported]
		s[0] == '#' && strings.ContainsAny(s[len(s)-1:], "!?") // #DIV/0! or #NAME?
}

// Unit returns the unit of a field, or else that of its column, in lower case. It may be "".
func (t *Table) Unit(column string) string {
	if _, unit := splitUnit(t.cell(column)); unit != "" {
		return unit
	}
	if i, ok := t.columns[column]; ok {
		return t.units[i]
	}
	return ""
}

// Number parses a field as a number from 0 to limit. present is false if the field is empty.
func (t *Table) Number(column string, limit float64) (f float64, present bool, err error) {
	return t.Quantity(column, limit, func(string) (float64, bool) { return 0, false })
}

// Quantity is like Number, but converts from the unit given in the field or in the column's header.
func (t *Table) Quantity(column string, limit float64, units Units) (f float64, present bool, err error) {
	s := t.cell(column)
	if s == "" {
		return 0, false, nil
	}
	number, ownUnit := splitUnit(s)
	// Spreadsheets use semicolons in locales with a decimal comma, so in such a file 1.234 may mean 1234.
	assumeDecimalPoint := t.layout.separator != ';'
	f, err = parseNumber(number, t.layout.marks, assumeDecimalPoint)
	if _, ambiguous := errors.AsType[*ambiguousError](err); ambiguous {
		return 0, false, t.RowError("%s: %s", column, err)
	}
	factor, known := units(t.Unit(column))
	if known {
		f *= factor
	}
	unknownFieldUnit := ownUnit != "" && !known // An unknown unit in the header is ignored.
	if err != nil || unknownFieldUnit || f < 0 || f > limit {
		return 0, false, t.RowError("%s: expected a number from 0 to %g, got %s", column, limit, quote(s))
	}
	return f, true, nil
}

// Count reads an integer from 0 to limit. An empty field is 0.
func (t *Table) Count(column string, limit float64) (int64, error) {
	f, _, err := t.Number(column, limit)
	if err == nil && f != math.Trunc(f) {
		err = t.RowError("%s: expected a whole number, got %s", column, quote(t.cell(column)))
	}
	return int64(f), err
}

// Time reads a time as ParseTime does, in UTC unless it names a zone. With several columns, such as
// a date and a time of day, it joins their fields.
func (t *Table) Time(columns ...string) (time.Time, error) {
	var fields []string
	for _, c := range columns {
		fields = append(fields, t.cell(c))
	}
	at, err := parseTime(strings.Join(fields, " "), time.UTC, t.layout.orders)
	if err != nil {
		return at, t.RowError("%s: %s", strings.Join(columns, " and "), err)
	}
	return at, nil
}
