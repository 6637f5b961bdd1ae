package assess

import (
	"fmt"
	"io"
	"strings"
	"testing"
	"time"
)

// assessLog assesses an hour of two GPUs, one 92 % busy and one idle, through a pipe. Row is a
// format that takes the time, the GPU's number, the use in per cent, and the use from 0 to 1.
func assessLog(t *testing.T, header, layout, row, tail string) (*Result, error) {
	t.Helper()
	text := header
	for i := range 6 {
		at := time.Date(2026, 11, 3, 8, 10*i, 0, 0, time.UTC).Format(layout)
		for gpu, use := range []int{92, 0} {
			text += fmt.Sprintf(row+"\n", at, gpu, use, float64(use)/100)
		}
	}
	o := Defaults()
	o.Step = 0
	return FromReader(t.Context(), "f.csv", struct{ io.Reader }{strings.NewReader(text + tail)}, o)
}

func TestLoggerFormats(t *testing.T) {
	const iso = time.RFC3339
	for name, x := range map[string]struct{ header, layout, row, tail, note string }{
		"nvidia-smi": {"timestamp, uuid, name, utilization.gpu [%], memory.used [MiB], memory.total [MiB]\n", "2006/01/02 15:04:05.000", "%[1]s, GPU-%[2]d, NVIDIA H100 PCIe, %[3]d %%, [N/A], 81559 MiB", "2026/11", "cut off"},
		"dmon":       {"#Date Time gpu sm mem fb\n#YYYYMMDD HH:MM:SS Idx % % MB\n", " 20060102  15:04:05", "%[1]s  %[2]d  %[3]d  10  -", "", "not used: mem."},
		"index":      {"time,host,gpu,utilisation\n", iso, "%[1]s,node%[2]d,0,%[3]d", "", ""},
		"fraction":   {"time,gpu,utilisation\n", iso, "%[1]s,%[2]d,%[4]g", "", "read as a fraction"},
		"no unit":    {"time,gpu,utilisation,memory_used\n", iso, "%[1]s,%[2]d,%[3]d,100", "", "memory_used was not used"},
		"team names": {"time,gpu,utilisation,pod,namespace\n", iso, "%[1]s,%[2]d,%[3]d,p%[2]d,Vision Lab", "", ""},
	} {
		r, err := assessLog(t, x.header, x.layout, x.row, x.tail)
		if err != nil {
			t.Errorf("%s: %v", name, err)
			continue
		}
		if r.GPUs != 2 || r.Hours.Busy != 1 || r.Hours.Idle != 1 || r.Utilisation.P99 != 0.92 || !strings.Contains(strings.Join(r.Notes, "\n"), x.note) {
			t.Errorf("%s: got %d GPUs, %+v, use %+v, notes %q; want 2, one hour busy and one idle, and %q", name, r.GPUs, r.Hours, r.Utilisation, r.Notes, x.note)
		}
	}
}

func TestAmbiguousSamples(t *testing.T) {
	r, err := assessLog(t, "time,gpu,utilisation [%]\n", time.RFC3339, "%[1]s,%[2]d,%[4]g", "")
	if err != nil || r.Hours.Idle != 2 {
		t.Errorf("0.92 %% is idle: got %+v, %v", r, err)
	}
	r, err = assessLog(t, "time,gpu,utilisation,pod\n", time.RFC3339, "%[1]s,%[2]d,0,N/A", "2026-11-03T08:00:00Z,2,0,p\n")
	if err != nil || r.Hours.Free != 2 || !strings.Contains(r.Notes[0], "count as unallocated") {
		t.Errorf("N/A is no pod: got %+v, %v", r, err)
	}
	r, err = assessLog(t, "time,gpu,utilisation\n", time.RFC3339, "%[1]s,0,%[3]d", "")
	if err != nil || !strings.Contains(r.Notes[0], "add a column host") {
		t.Errorf("one index on two hosts: got %+v, %v", r, err)
	}
	for want, x := range map[string][2]string{
		"spreadsheet's day number": {"time,gpu,utilisation\n", "46329.%[3]d,0,5"},
		SMICommand:                 {"", "%[1]s, %[2]d, %[3]d"},
		"lab simulate --trace":     {"JobID|User|Submit\n", "1|ann|%[1]s"},
	} {
		if _, err := assessLog(t, x[0], time.RFC3339, x[1], ""); err == nil || !strings.Contains(err.Error(), want) {
			t.Errorf("got %v, want %q", err, want)
		}
	}
}
