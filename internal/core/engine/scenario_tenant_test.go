package engine

import (
	"strconv"
	"strings"
	"testing"

	"github.com/cockroachdb/datadriven"

	"github.com/gpupool/gpupool/internal/core/work"
)

// readTenant reads NAME [limit=GPUS] [guarantee=GPUS] [max-waiting=] [max-running=] [weight=] [cpus=] [mem-mib=]
// [models=(MODEL:GPUS,…)].
func readTenant(t *testing.T, d *datadriven.TestData) work.Tenant {
	x := work.Tenant{Name: d.CmdArgs[0].Key}
	decimal(t, d, "limit", &x.LimitGPUs)
	decimal(t, d, "guarantee", &x.GuaranteeGPUs)
	decimal(t, d, "weight", &x.Weight)
	d.MaybeScanArgs(t, "max-waiting", &x.MaxWaiting)
	d.MaybeScanArgs(t, "max-running", &x.MaxRunning)
	d.MaybeScanArgs(t, "mem-mib", &x.LimitMemMiB)
	if a, is := d.Arg("cpus"); is {
		x.LimitCPUMilli = cores(t, a.Vals[0])
	}
	if a, is := d.Arg("models"); is {
		x.LimitModels = map[string]float64{}
		for _, v := range a.Vals {
			model, n, _ := strings.Cut(v, ":")
			limit, err := strconv.ParseFloat(n, 64)
			if err != nil {
				t.Fatal(err)
			}
			x.LimitModels[model] = limit
		}
	}
	return x
}
