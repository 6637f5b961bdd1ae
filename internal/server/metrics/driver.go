package metrics

import (
	"context"
	"errors"
	"time"

	"github.com/gpupool/gpupool/internal/core/work"
	"github.com/gpupool/gpupool/internal/site/driver"
)

// Driver wraps d to record the latency and errors of its calls.
func (m *Metrics) Driver(name string, d driver.Driver) driver.Driver {
	return instrumentedDriver{d, m, name}
}

type instrumentedDriver struct {
	driver.Driver
	m    *Metrics
	name string
}

// record records a finished call. Cancelled calls are not the driver's fault, and are ignored.
func (d instrumentedDriver) record(op string, start time.Time, result *error) {
	switch err := *result; {
	case err == nil:
		d.m.vecs.driverCalls.WithLabelValues(d.name, op).Observe(time.Since(start).Seconds())
	case errors.Is(err, context.Canceled):
	default:
		code := driver.Code("unknown")
		if e, ok := errors.AsType[*driver.Error](err); ok {
			code = e.Code
		}
		d.m.vecs.driverErrors.WithLabelValues(d.name, op, string(code)).Inc()
	}
}

// Observe implements driver.Driver.
func (d instrumentedDriver) Observe(ctx context.Context) (inv driver.Inventory, err error) {
	defer d.record("observe", time.Now(), &err)
	return d.Driver.Observe(ctx)
}

// CreateSlices implements driver.Driver. Its label value in the metrics is "carve".
func (d instrumentedDriver) CreateSlices(ctx context.Context, p driver.Part) (devices []string, err error) {
	defer d.record("carve", time.Now(), &err)
	return d.Driver.CreateSlices(ctx, p)
}

// Free implements driver.Driver.
func (d instrumentedDriver) Free(ctx context.Context, host string, o work.Owner) (err error) {
	defer d.record("free", time.Now(), &err)
	return d.Driver.Free(ctx, host, o)
}

// Usage implements driver.Driver.
func (d instrumentedDriver) Usage(ctx context.Context) (s []driver.Sample, err error) {
	defer d.record("usage", time.Now(), &err)
	return d.Driver.Usage(ctx)
}

// Access implements driver.Driver.
func (d instrumentedDriver) Access(ctx context.Context, host string, o work.Owner) (a driver.Access, err error) {
	defer d.record("access", time.Now(), &err)
	return d.Driver.Access(ctx, host, o)
}
