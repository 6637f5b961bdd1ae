package assess

import (
	"context"
	"fmt"
	"io"
	"slices"
	"strings"
	"time"

	"github.com/gpupool/gpupool/internal/input"
	"github.com/gpupool/gpupool/internal/lab/workload"
)

// SMICommand records a file that FromCSV can read.
const SMICommand = "TZ=UTC nvidia-smi --query-gpu=timestamp,uuid,name,utilization.gpu,memory.used,memory.total --format=csv -l 60"

// columnNames lists each column followed by its aliases in order of preference. They cover nvidia-smi (--query-gpu
// and dmon), dcgm-exporter and common spellings.
var columnNames = [][]string{
	{"time", "timestamp", "datetime", "date_time", "ts", "date"},
	{"gpu", "uuid", "gpu_uuid", "index", "gpu_index", "gpu_id", "pci_bus_id", "gpu_bus_id", "serial"},
	{"utilisation", "utilization", "utilization_gpu", "utilisation_gpu", "gpu_utilization", "gpu_utilisation", "gpu_util", "util", "dcgm_fi_dev_gpu_util", "sm"},
	{"memory_used_mib", "memory_used_mb", "dcgm_fi_dev_fb_used", "fb", "memory_used", "mem_used", "used_memory"},
	{"memory_total_mib", "memory_total"},
	{"model", "gpu_name", "modelname", "name"},
	{"host", "hostname", "node"},
	{"pod", "job", "job_id"},
	{"namespace", "tenant", "user"},
}

// csvRow is one parsed sample.
type csvRow struct {
	time time.Time
	deviceInfo
	pod         podKey
	utilisation float64 // 0 to 1; negative = not known
	inPercent   bool    // utilisation has an explicit percent unit
	mem         float64 // MiB; negative = not known
	totalMiB    float64 // negative = not known
}

// csvReader parses a table of samples, and tracks the data that it ignored.
type csvReader struct {
	*input.Table
	timeColumns    []string
	unitlessColumn string // a memory column that was ignored because it has no unit
	placeholders   int    // rows whose pod is N/A or the like
}

// eachRow calls f for every row of a file. It returns notes about ignored data.
func eachRow(ctx context.Context, path string, from io.Reader, f func(t *input.Table, x csvRow) error) ([]string, error) {
	t, err := input.NewTable(path, from, input.TableOptions{Known: slices.Concat(columnNames...), AllowTruncated: true})
	if err != nil {
		return nil, err
	}
	r := &csvReader{Table: t, timeColumns: []string{"time"}}
	if err := r.findColumns(); err != nil {
		return nil, err
	}
	err = t.Each(func() error {
		x, err := r.parseRow()
		if err != nil {
			return err
		}
		if err := ctx.Err(); err != nil {
			return err
		}
		return f(t, x)
	})
	return r.notes(), err
}

func (r *csvReader) findColumns() error {
	for _, names := range columnNames {
		r.Alias(names[0], names[1:]...)
	}
	err := r.Require("time", "gpu", "utilisation")
	switch {
	case err == nil:
		return nil
	case r.Has("jobid"):
		return r.HeaderError("this is output of sacct, which has no utilisation: replay it with gpupool lab simulate --trace FILE (make it with %s)",
			workload.SacctCommand)
	}
	return fmt.Errorf("%w. To record such a file: %s", err, SMICommand)
}

func (r *csvReader) parseRow() (x csvRow, err error) {
	if x.time, err = r.time(); err != nil {
		return x, err
	}
	x.gpu = r.Text("gpu")
	if x.gpu == "" {
		return x, r.RowError("gpu: expected a name for the GPU, such as its UUID, got nothing")
	}
	x.utilisation = -1
	if !r.Missing("utilisation") {
		if x.utilisation, _, err = r.Quantity("utilisation", 100, input.Percent); err != nil {
			return x, err
		}
		x.utilisation /= 100
		_, x.inPercent = input.Percent(r.Unit("utilisation"))
	}
	if x.mem, err = r.memory("memory_used_mib"); err != nil {
		return x, err
	}
	if x.totalMiB, err = r.memory("memory_total_mib"); err != nil {
		return x, err
	}
	x.model = r.Text("model")
	x.host = r.Text("host")
	if name := r.Text("pod"); !r.Missing("pod") {
		x.pod = podKey{"", r.Text("namespace"), name}
	} else if name != "" {
		r.placeholders++
	}
	return x, nil
}

// time parses a row's timestamp. If the time column holds only a time of day (H:MM or HH:MM), it is joined with the
// date column.
func (r *csvReader) time() (time.Time, error) {
	if len(r.timeColumns) == 1 && // The columns are not joined yet.
		r.Has("date") && r.Name("time") != "date" && // The date has a column of its own.
		// The time starts with an hour of one or two digits.
		strings.Index(r.Text("time"), ":") > 0 && strings.Index(r.Text("time"), ":") <= 2 {
		r.timeColumns = []string{"date", "time"}
	}
	at, err := r.Time(r.timeColumns...)
	if err == nil && (at.Year() < 1970 || at.Year() >= 3000) {
		err = r.RowError("time: expected one from 1970 to 2999, got %q", r.Text("time"))
	}
	return at, err
}

// memory reads MiB. It returns -1 if the value or its unit is not known.
func (r *csvReader) memory(column string) (float64, error) {
	if r.Missing(column) {
		return -1, nil
	}
	name := r.Name(column)
	// "fb" is the framebuffer, which nvidia-smi and DCGM report in MiB.
	impliesUnit := strings.HasSuffix(name, "_mib") || strings.HasSuffix(name, "_mb") || strings.Contains(name, "fb")
	if _, hasUnit := input.MiB(r.Unit(column)); !hasUnit && !impliesUnit {
		r.unitlessColumn = name
		return -1, nil
	}
	mib, _, err := r.Quantity(column, 1e9, input.MiB)
	return mib, err
}

func (r *csvReader) notes() []string {
	notes := r.Notes()
	if r.unitlessColumn != "" {
		notes = append(notes, fmt.Sprintf("Column %s was not used, because it has no unit: name it %q.",
			r.unitlessColumn, r.unitlessColumn+" [MiB]"))
	}
	if r.placeholders > 0 {
		notes = append(notes, fmt.Sprintf("%d rows have a placeholder such as N/A for their pod: they count as unallocated.",
			r.placeholders))
	}
	// If some columns are unused while others are absent, they may only be misnamed, so list both.
	used := slices.Clone(r.timeColumns)
	var absent []string
	for _, names := range columnNames {
		used = append(used, names[0])
		if !r.Has(names[0]) && names[0] != "memory_total_mib" {
			absent = append(absent, names[0])
		}
	}
	if others := r.ColumnsExcept(used...); len(others) > 0 && len(absent) > 0 {
		notes = append(notes, fmt.Sprintf("Columns not used: %s. Columns looked for and not found: %s.",
			strings.Join(others, ", "), strings.Join(absent, ", ")))
	}
	return notes
}
