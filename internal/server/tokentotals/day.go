package tokentotals

import (
	"bufio"
	"bytes"
	"cmp"
	"compress/gzip"
	"encoding/csv"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"maps"
	"os"
	"path/filepath"
	"slices"
	"strconv"
	"time"

	"github.com/gpupool/gpupool/client/apitype"
	"github.com/gpupool/gpupool/internal/server/datadir"
)

// A day's file is compressed with gzip, whose checksum reveals damage. Its first line is the day in JSON. The others are
// CSV, which decodes several times faster: tenant, key, key name, model, and the counters.
const (
	dayPrefix, daySuffix        = "day-", ".gz"
	nameColumns, counterColumns = 4, 7
)

// day holds the requests that arrived on one UTC day. The JSON keys are persisted.
type day struct {
	span
	Sources map[string]extent `json:"sources"`           // by segment of the log
	Partial bool              `json:"partial,omitempty"` // it was rebuilt from a log that lacked some of it

	rows []apitype.KeyUsage
	sums table // of rows and what is added to them; nil until it is opened
}

func counters(u *apitype.KeyUsage) [counterColumns]*int64 {
	return [...]*int64{&u.Requests, &u.Failed, &u.Prompt, &u.Cached, &u.Answer, &u.Good, &u.Judged}
}

func dateOf(at time.Time) string { return at.UTC().Format(time.DateOnly) }

// startOf returns the zero time for an invalid date.
func startOf(date string) time.Time {
	at, _ := time.Parse(time.DateOnly, date)
	return at
}

func wholeDay(date string) span {
	return span{startOf(date), startOf(date).Add(24*time.Hour - 1)}
}

func dayFile(dir, date string) string { return filepath.Join(dir, dayPrefix+date+daySuffix) }

// readDay reuses buffer for the rows.
func readDay(dir, date string, buffer []apitype.KeyUsage) (*day, error) {
	b, err := os.ReadFile(dayFile(dir, date))
	if err != nil {
		return nil, err
	}
	d := &day{rows: buffer[:0]}
	unzipped, err := gzip.NewReader(bytes.NewReader(b))
	if err == nil {
		err = d.decode(bufio.NewReader(unzipped))
	}
	if err != nil {
		return nil, fmt.Errorf("%w: %w", errDamaged, err)
	}
	return d, nil
}

func (d *day) decode(r *bufio.Reader) error {
	head, err := r.ReadBytes('\n')
	if err := cmp.Or(err, json.Unmarshal(head, d)); err != nil {
		return err
	}
	if d.Sources == nil {
		return errors.New("its first line names no sources")
	}
	records := csv.NewReader(r)
	records.FieldsPerRecord = nameColumns + counterColumns
	records.ReuseRecord = true
	for {
		fields, err := records.Read()
		if errors.Is(err, io.EOF) {
			return nil
		}
		if err != nil {
			return err
		}
		u := apitype.KeyUsage{ModelUsage: apitype.ModelUsage{Tenant: fields[0]}, Key: fields[1], KeyName: fields[2], Model: fields[3]}
		for i, n := range counters(&u) {
			if *n, err = strconv.ParseInt(fields[nameColumns+i], 10, 64); err != nil {
				return err
			}
		}
		d.rows = append(d.rows, u)
	}
}

func (d *day) write(dir, date string) error {
	var b bytes.Buffer
	zipped, _ := gzip.NewWriterLevel(&b, gzip.BestSpeed) // The level is valid.
	err := json.NewEncoder(zipped).Encode(d)
	records := csv.NewWriter(zipped)
	var fields []string
	for _, u := range d.rows {
		fields = append(fields[:0], u.Tenant, u.Key, u.KeyName, u.Model)
		for _, n := range counters(&u) {
			fields = append(fields, strconv.FormatInt(*n, 10))
		}
		_ = records.Write(fields) // The writer keeps its first error.
	}
	if err := errors.Join(err, records.WriteAll(nil), zipped.Close()); err != nil {
		return err
	}
	return datadir.Write(dayFile(dir, date), b.Bytes())
}

// table adds up usage by tenant, key and model.
type table map[[3]string]*apitype.KeyUsage

func rowID(u apitype.KeyUsage) [3]string { return [3]string{u.Tenant, u.Key, u.Model} }

func (t table) add(u apitype.KeyUsage) {
	if u.Requests == 0 { // A refusal gets no row, since a client can ask for any name.
		return
	}
	sum := t[rowID(u)]
	if sum == nil {
		t[rowID(u)] = new(u)
		return
	}
	sum.ModelUsage = sum.Plus(u.ModelUsage)
	sum.KeyName = u.KeyName
}

func (t table) sorted() []apitype.KeyUsage {
	rows := make([]apitype.KeyUsage, 0, len(t))
	for _, id := range slices.SortedFunc(maps.Keys(t), func(a, b [3]string) int { return slices.Compare(a[:], b[:]) }) {
		rows = append(rows, *t[id])
	}
	return rows
}
