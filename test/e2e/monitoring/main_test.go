// Package monitoring tests metrics, alerts, dashboards and traces against a real Prometheus, Alertmanager and OTLP
// receiver.
package monitoring

import (
	"testing"

	"github.com/gpupool/gpupool/test/harness"
)

func TestMain(m *testing.M) { harness.Main(m) }
