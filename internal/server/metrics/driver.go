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
func (d instrumentedDriver) record(op string, start time.Time, err error) {
	switch {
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
	defer func(start time.Time) { d.record("observe", start, err) }(time.Now())
	return d.Driver.Observe(ctx)
}

// CreateSlices implements driver.Driver. Its label value in the metrics is "carve".
func (d instrumentedDriver) CreateSlices(ctx context.Context, p driver.Part) (devices []string, err error) {
	defer func(start time.Time) { d.record("carve", start, err) }(time.Now())
	return d.Driver.CreateSlices(ctx, p)
}

// Free implements driver.Driver.
func (d instrumentedDriver) Free(ctx context.Context, host string, o work.Owner) (err error) {
	defer func(start time.Time) { d.record("free", start, err) }(time.Now())
	return d.Driver.Free(ctx, host, o)
}

// Usage implements driver.Driver.
func (d instrumentedDriver) Usage(ctx context.Context) (s []driver.Sample, err error) {
	defer func(start time.Time) { d.record("usage", start, err) }(time.Now())
	return d.Driver.Usage(ctx)
}

// Access implements driver.Driver.
func (d instrumentedDriver) Access(ctx context.Context, host string, o work.Owner) (a driver.Access, err error) {
	defer func(start time.Time) { d.record("access", start, err) }(time.Now())
	return d.Driver.Access(ctx, host, o)
}
