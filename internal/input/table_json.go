package input

import (
	"bytes"
	"encoding/csv"
	"encoding/json"
	"fmt"
	"io"
	"slices"

	"github.com/gpupool/gpupool/internal/lazyregexp"
)

// jsonStart matches the start of JSON Lines, a JSON array or a paginated API response.
var jsonStart = lazyregexp.New(`^\s*(\{\s*"data"\s*:\s*\[|\[)?\s*\{\s*"`)

// newJSONTable reads JSON records as a table by converting them to CSV in memory. The columns are the keys of the first
// record that o.Known lists.
func newJSONTable(path string, r io.Reader, inArray bool, o TableOptions) (*Table, error) {
	in := json.NewDecoder(r)
	in.UseNumber()
	// If the records are in an array, skip everything up to and including its opening bracket.
	for skipping := inArray; skipping; {
		token, err := in.Token()
		skipping = err == nil && token != json.Delim('[')
	}
	var text bytes.Buffer
	var keys []string
	out := csv.NewWriter(&text) // Writes to memory do not fail.
	for n := 1; in.More(); n++ {
		var record map[string]any
		if err := in.Decode(&record); err != nil {
			return nil, errorAt(path, 0, "record %d: expected a JSON object: %s", n, err)
		}
		if n == 1 {
			for key := range record { // map order is irrelevant: columns are looked up by name
				if slices.Contains(o.Known, ColumnName(key)) {
					keys = append(keys, key)
				}
			}
			_ = out.Write(append(keys, "record")) // The extra, empty column ensures that the header has several fields.
		}
		row := make([]string, len(keys)+1)
		for i, key := range keys {
			if record[key] != nil {
				row[i] = fmt.Sprint(record[key])
			}
		}
		_ = out.Write(row)
	}
	out.Flush()
	if _, err := io.Copy(io.Discard, r); err != nil { // Decoder.More hides read errors, so check for one here.
		return nil, errorAt(path, 0, "it cannot be read: %s", err)
	}
	t, err := NewTable(path, &text, o)
	if err == nil {
		t.layout.lines-- // Discount the generated header, so that line numbers in errors are record numbers.
	}
	return t, err
}
