package input

import (
	"bufio"
	"bytes"
	"cmp"
	"compress/gzip"
	"encoding/csv"
	"encoding/json/jsontext"
	"errors"
	"fmt"
	"io"
	"slices"
	"strconv"

	"github.com/gpupool/gpupool/internal/lazyregexp"
)

// maxRecordBytes is larger than MaxRowBytes, because a JSON record may include a request's prompt and images.
const maxRecordBytes = 32 << 20

// Limits of a JSON table. Its header is known only after its last record, so its rows wait in memory, compressed.
const (
	maxRecords    = 10_000_000
	maxSpoolBytes = 256 << 20
)

var errTooManyRecords = errors.New("too many records")

// spool holds what is written to it in pieces, so that growing copies nothing, and reading frees them.
type spool struct {
	pieces []io.Reader
	bytes  int
}

func (s *spool) Write(p []byte) (int, error) {
	if s.bytes += len(p); s.bytes > maxSpoolBytes {
		return 0, errTooManyRecords
	}
	s.pieces = append(s.pieces, bytes.NewReader(bytes.Clone(p)))
	return len(p), nil
}

// jsonStart matches the start of JSON Lines, a JSON array or a paginated API response.
var jsonStart = lazyregexp.New(`^[\s\[\]]*\{\s*"`)

// jsonRecords converts JSON records to CSV, with one column for each known key.
type jsonRecords struct {
	source  rowLimiter
	in      *jsontext.Decoder
	out     *csv.Writer
	known   []string
	header  []string // the known keys as they are written; "" for those that no record has
	records int

	// The records that all first pages announce together, and the fewest that any page does.
	total, leastTotal int
}

// newJSONTable reads any sequence of records, arrays, and pages with an array under "data", as LiteLLM and llama-swap
// serve them.
func newJSONTable(path string, r io.Reader, o TableOptions) (*Table, error) {
	var spooled spool
	buffer := bufio.NewWriterSize(&spooled, 64<<10)
	zip, _ := gzip.NewWriterLevel(buffer, gzip.BestSpeed) // The level is valid.
	j := jsonRecords{source: rowLimiter{from: r, limit: maxRecordBytes}, out: csv.NewWriter(zip), known: o.Known, header: make([]string, len(o.Known))}
	// A prompt that a logger has shortened may end in half of an escaped surrogate pair, which counts as invalid UTF-8.
	j.in = jsontext.NewDecoder(&j.source, jsontext.AllowDuplicateNames(true), jsontext.AllowInvalidUTF8(true))
	var err error
	for err == nil {
		err = j.readValue()
	}
	j.out.Flush()
	notText, isNotText := errors.AsType[*Error](err)
	switch total := max(j.total, j.leastTotal); {
	case isNotText:
		return nil, notText
	case errors.Is(err, errRowTooLong):
		return nil, errorAt(path, 0, "record %d is larger than the limit of %d MiB: export it without prompts and responses", j.records+1, maxRecordBytes>>20)
	case errors.Is(err, errTooManyRecords), errors.Join(j.out.Error(), zip.Close(), buffer.Flush()) != nil:
		return nil, errorAt(path, 0, "it has more than the limit of %d records, or of %d MiB in their compressed columns: "+
			"use a shorter period", maxRecords, maxSpoolBytes>>20)
	case !errors.Is(err, io.EOF):
		return nil, errorAt(path, 0, "record %d: expected a JSON object: %s", j.records+1, err)
	case j.records < total:
		return nil, errorAt(path, 0, "it is a partial export: its pages announce at least %d records, and hold %d: "+
			"append every page, or pass it through jq .data to use only these", total, j.records)
	}
	rows, err := gzip.NewReader(io.MultiReader(spooled.pieces...))
	if err != nil {
		return nil, err
	}
	spooled.pieces = nil
	var head bytes.Buffer
	_ = csv.NewWriter(&head).WriteAll([][]string{append(j.header, "record")}) // The extra column keeps the header from being blank.
	t, err := NewTable(path, io.MultiReader(&head, rows), o)
	if err == nil {
		t.layout.lines-- // Discount the generated header, so that line numbers in errors are record numbers.
	}
	return t, err
}

// readValue reads an array, a page or a record.
func (j *jsonRecords) readValue() error {
	j.source.read = 0
	if j.in.PeekKind() == '[' {
		return j.readEach(j.readValue)
	}
	fields := map[string]string{}
	if err := j.readFields(fields); err != nil {
		return err
	}
	if fields["data"] == "[" { // It is a page.
		total, _ := strconv.Atoi(fields["total"])
		if fields["total_is_capped"] == "true" { // LiteLLM counts only the first 10,000.
			total++
		}
		if fields["page"] == "1" { // Each export counts once, and its total may grow while it is fetched.
			j.total += total
		}
		j.leastTotal = min(cmp.Or(j.leastTotal, total), total)
		return nil
	}
	row := make([]string, len(j.known)+1)
	for i, name := range j.known {
		row[i] = fields[name]
	}
	if j.records++; j.records > maxRecords {
		return errTooManyRecords
	}
	return j.out.Write(row)
}

// readFields collects an object's values by ColumnName, including those that llama-swap nests under "tokens". An array
// or object counts as its opening bracket.
func (j *jsonRecords) readFields(fields map[string]string) error {
	return j.readEach(func() error {
		token, err := j.in.ReadToken()
		key := token.String()
		name, kind := ColumnName(key), j.in.PeekKind()
		if i := slices.Index(j.known, name); i >= 0 {
			j.header[i] = key
		}
		switch {
		case err != nil:
		case name == "tokens" && kind == '{':
			err = j.readFields(fields)
		case name == "data" && kind == '[':
			fields[name], err = "[", j.readValue()
		case kind == 'n':
			err = j.in.SkipValue()
		case kind == '[', kind == '{':
			fields[name], err = kind.String(), j.in.SkipValue()
		default:
			token, err = j.in.ReadToken()
			fields[name] = token.String()
		}
		return err
	})
}

// readEach reads an array or an object, and calls read for each of its members.
func (j *jsonRecords) readEach(read func() error) error {
	open, err := j.in.ReadToken()
	if err == nil && open.Kind() != '[' && open.Kind() != '{' {
		return fmt.Errorf("got %.40q", open)
	}
	for err == nil {
		if kind := j.in.PeekKind(); kind == ']' || kind == '}' {
			_, err = j.in.ReadToken()
			break
		}
		err = read()
	}
	return err
}
