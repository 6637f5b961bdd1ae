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

// newJSONTable reads records as a table. Its columns are the known keys of the first record.
func newJSONTable(path string, r io.Reader, inArray bool, o TableOptions) (*Table, error) {
	in := json.NewDecoder(r)
	in.UseNumber()
	for inArray {
		token, err := in.Token()
		inArray = err == nil && token != json.Delim('[')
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
			for key := range record { // order: columns go by name
				if slices.Contains(o.Known, ColumnName(key)) {
					keys = append(keys, key)
				}
			}
			_ = out.Write(append(keys, "record"))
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
	if _, err := io.Copy(io.Discard, r); err != nil { // More does not report errors.
		return nil, errorAt(path, 0, "it cannot be read: %s", err)
	}
	t, err := NewTable(path, &text, o)
	if err == nil {
		t.layout.lines-- // Errors then give the number of the record.
	}
	return t, err
}
