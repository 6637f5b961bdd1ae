package format

import (
	"encoding/csv"
	"fmt"
	"io"
	"iter"
	"reflect"
	"strings"
	"time"
)

// CSV writes structs as they arrive. columns are the JSON keys of their fields, separated by spaces.
func CSV[T any](out io.Writer, records iter.Seq2[T, error], columns string) error {
	head := strings.Fields(columns)
	fields := map[string][]int{} // each field's index, by JSON key
	for f := range reflect.TypeFor[T]().Fields() {
		key, _, _ := strings.Cut(f.Tag.Get("json"), ",")
		fields[key] = f.Index
	}
	w := csv.NewWriter(out)
	defer w.Flush()
	_ = w.Write(head) // The writer keeps its first error.
	for record, err := range records {
		if err != nil {
			return err
		}
		var row []string
		for _, key := range head {
			value := reflect.ValueOf(record).FieldByIndex(fields[key]).Interface()
			if t, ok := value.(time.Time); ok {
				value = t.Format(time.RFC3339Nano)
			}
			row = append(row, fmt.Sprint(value))
		}
		EscapeFormulas(row)
		_ = w.Write(row)
	}
	return w.WriteAll(nil) // This flushes, and returns the first write error.
}
