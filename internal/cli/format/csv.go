package format

import (
	"encoding/csv"
	"fmt"
	"io"
	"iter"
	"os"
	"reflect"
	"strings"
	"time"

	"golang.org/x/term"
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
	file, isFile := out.(*os.File)
	onTerminal := isFile && term.IsTerminal(int(file.Fd()))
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
			cell := fmt.Sprint(value)
			if onTerminal { // A file or a pipe gets the exact text.
				cell = Printable(cell)
			}
			row = append(row, cell)
		}
		EscapeFormulas(row)
		_ = w.Write(row)
	}
	return w.WriteAll(nil) // This flushes, and returns the first write error.
}
