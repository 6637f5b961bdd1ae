package commands

import (
	"cmp"
	"fmt"
	"strings"
	"time"

	"github.com/gpupool/gpupool/client/apitype"
	"github.com/gpupool/gpupool/internal/core/work"
)

// usageFields are the columns of sacct that show what a job consumed. As in Slurm, memory and GPU
// figures belong to a step: the batch step here, or the job itself if it has none.
func usageFields(units string) []accountingField {
	cpu := func(seconds func(apitype.Consumed) float64) func(record) string {
		return func(j record) string { return cpuDuration(seconds(j.consumed())) }
	}
	// ofStep leaves a column empty if nothing was measured, and on a batch job's own line.
	ofStep := func(value func(record) string) func(record) string {
		return func(j record) string {
			if j.Consumed == nil || (j.isBatch() && !j.batchStep) {
				return ""
			}
			return value(j)
		}
	}
	total := cpu(func(u apitype.Consumed) float64 { return u.UserCPUSeconds + u.SystemCPUSeconds })
	mean := ofStep(func(j record) string { return j.tresUsage(true /* withUtilization */) })
	// Each entry is the name, the width, whether the column is empty on a step's line, and the value.
	return []accountingField{
		{"TotalCPU", 10, false, total},
		{"UserCPU", 10, false, cpu(func(u apitype.Consumed) float64 { return u.UserCPUSeconds })},
		{"SystemCPU", 10, false, cpu(func(u apitype.Consumed) float64 { return u.SystemCPUSeconds })},
		{"MaxRSS", 10, false, ofStep(func(j record) string { return formatRSS(j.Consumed.MaxRSSKiB, units) })},
		{"AveCPU", 10, false, ofStep(total)},
		{"TRESUsageInAve", 14, false, mean},
		{"TRESUsageInMax", 14, false, ofStep(func(j record) string { return j.tresUsage(false /* withUtilization */) })},
		{"TRESUsageInTot", 14, false, mean},
	}
}

func (j record) consumed() apitype.Consumed { return *cmp.Or(j.Consumed, &apitype.Consumed{}) }

// cpuDuration formats as Slurm does: MM:SS.mmm below an hour, unless it is zero.
func cpuDuration(seconds float64) string {
	d := work.Seconds(seconds)
	if d == 0 || d >= time.Hour {
		return longDuration(d)
	}
	return fmt.Sprintf("%s.%03d", longDuration(d)[len("00:"):], d.Milliseconds()%1000)
}

func formatRSS(kib int64, units string) string {
	if kib == 0 {
		return ""
	}
	return memoryIn(cmp.Or(units, "K"), float64(kib)/1024)
}

// tresUsage lists what was measured, under the names of Slurm 23.02. GPU utilisation is a mean, in percent.
func (j record) tresUsage(withUtilization bool) string {
	var items []string
	u := j.consumed()
	// MaxRSSKiB is 0 if neither CPU time nor memory was measured, and GPUUtilization is nil if no GPU was.
	if u.MaxRSSKiB > 0 {
		items = append(items, "cpu="+longDuration(time.Duration(u.UserCPUSeconds+u.SystemCPUSeconds)*time.Second))
	}
	if u.GPUUtilization != nil {
		items = append(items, fmt.Sprintf("gres/gpumem=%dM", u.GPUMemoryMiB))
	}
	if u.GPUUtilization != nil && withUtilization {
		items = append(items, fmt.Sprintf("gres/gpuutil=%.0f", *u.GPUUtilization*100))
	}
	if u.MaxRSSKiB > 0 {
		items = append(items, "mem="+formatRSS(u.MaxRSSKiB, ""))
	}
	return strings.Join(items, ",")
}
