package fake_test

import (
	"context"
	"slices"
	"testing"
	"time"

	"github.com/gpupool/gpupool/internal/core/gpu"
	"github.com/gpupool/gpupool/internal/core/work"
	"github.com/gpupool/gpupool/internal/site/driver"
	"github.com/gpupool/gpupool/internal/site/driver/drivertest"
)

// healthCheck runs one check on a new fake driver whose inventory can be tampered with.
func healthCheck(t *testing.T, name string, tamper func(*driver.Inventory)) error {
	d := open(t, "2x2xH100-80GB", noTime)
	checks := drivertest.HealthChecks(drivertest.Injector{
		Verdict: func(id string, do gpu.Verdict) {
			if do == gpu.VerdictBroken {
				d.LoseGPU(id, "for a test")
				return
			}
			d.SetVerdict(driver.Verdict{GPUID: id, Action: do, Reason: "for a test"})
			if do == gpu.VerdictNone {
				d.LoseGPU(id, "")
			}
		},
		Fault: func(id string, o work.Owner) {
			d.Fault(driver.Fault{GPUID: id, At: time.Unix(1, 0), Owner: o, Code: "XID 31", Description: "GPU memory page fault"})
		},
	})
	return checks[slices.IndexFunc(checks, func(c drivertest.Check) bool { return c.Name == name })].Run(t.Context(), tamperedDriver{d, tamper})
}

func TestHealth(t *testing.T) {
	for _, c := range drivertest.HealthChecks(drivertest.Injector{}) {
		if err := healthCheck(t, c.Name, func(*driver.Inventory) {}); err != nil {
			t.Errorf("%s: %v", c.Name, err)
		}
	}
}

// TestHealthChecksCatch shows each rule catching a driver that breaks it.
func TestHealthChecksCatch(t *testing.T) {
	now := time.Unix(5, 0)
	for name, tamper := range map[string]func(*driver.Inventory){
		"cordons a GPU":              func(inv *driver.Inventory) { inv.Verdicts = nil },
		"drains a GPU":               func(inv *driver.Inventory) { inv.Parts = nil },
		"loses a GPU":                func(inv *driver.Inventory) { inv.Verdicts = append(inv.Verdicts, inv.Verdicts...) },
		"reports application faults": func(inv *driver.Inventory) { now = now.Add(1); shift(inv, now) },
	} {
		if healthCheck(t, name, tamper) == nil {
			t.Errorf("%s: a bad driver passes", name)
		}
	}
}

// shift changes the time of every fault on each call.
func shift(inv *driver.Inventory, at time.Time) {
	for i := range inv.Faults {
		inv.Faults[i].At = at.Add(time.Duration(i))
	}
}

// tamperedDriver is a driver that falsifies its inventory.
type tamperedDriver struct {
	driver.Driver
	tamper func(*driver.Inventory)
}

func (s tamperedDriver) Observe(ctx context.Context) (driver.Inventory, error) {
	inv, err := s.Driver.Observe(ctx)
	s.tamper(&inv)
	return inv, err
}
